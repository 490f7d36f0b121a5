# Three nodes on one machine, with TLS, tokens and continuous backup. Set-up: docs/operations/containers.md#docker-compose
# No service initializes the cluster, so `docker compose up` can never replace lost volumes with an empty cluster.
name: semel

x-container: &container
  image: ${SEMEL_IMAGE:-localhost/semel:0.8.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command: [serve]
  restart: unless-stopped
  stop_grace_period: 60s
  environment:
    SEMEL_NODE_ID_FROM_HOSTNAME: "true"
    SEMEL_NODE_ID_OFFSET: "0"
    SEMEL_DATA_DIR: /var/lib/semel
    SEMEL_LISTEN: 0.0.0.0:7171
    SEMEL_PEER_LISTEN: 0.0.0.0:7172
    SEMEL_ADMIN_LISTEN: 0.0.0.0:7173
    SEMEL_ADVERTISE: "{hostname}:7171"
    SEMEL_PEER_ADVERTISE: "{hostname}:7172"
    SEMEL_ADMIN_ADVERTISE: "{hostname}:7173"
    SEMEL_TLS_CLIENT_CERT: /etc/semel/tls/node-{node_id}-client.pem
    SEMEL_TLS_CLIENT_KEY: /etc/semel/tls/node-{node_id}-client-key.pem
    SEMEL_TLS_PEER_CERT: /etc/semel/tls/node-{node_id}-peer.pem
    SEMEL_TLS_PEER_KEY: /etc/semel/tls/node-{node_id}-peer-key.pem
    SEMEL_TLS_PEER_CA: /etc/semel/tls/peers-ca.pem
    SEMEL_TLS_ADMIN_CERT: /etc/semel/tls/node-{node_id}-admin.pem
    SEMEL_TLS_ADMIN_KEY: /etc/semel/tls/node-{node_id}-admin-key.pem
    SEMEL_BACKUP_URL: /var/backups/semel
  healthcheck:
    test: [CMD, semel, health, --ready, "--admin-endpoint=https://localhost:7173", --ca=/etc/semel/tls/clients-ca.pem]
    interval: 5s

services:
  semel-1:
    <<: *node
    hostname: semel-1
    ports: ["127.0.0.1:7171:7171", "127.0.0.1:7173:7173"]
    volumes: ["data-1:/var/lib/semel", "backups:/var/backups/semel", "tls:/etc/semel/tls:ro"]
  semel-2:
    <<: *node
    hostname: semel-2
    ports: ["127.0.0.1:7181:7171", "127.0.0.1:7183:7173"]
    volumes: ["data-2:/var/lib/semel", "backups:/var/backups/semel", "tls:/etc/semel/tls:ro"]
  semel-3:
    <<: *node
    hostname: semel-3
    ports: ["127.0.0.1:7191:7171", "127.0.0.1:7193:7173"]
    volumes: ["data-3:/var/lib/semel", "backups:/var/backups/semel", "tls:/etc/semel/tls:ro"]

  # docker compose run --rm certs [--renew]
  certs:
    <<: *container
    profiles: [tools]
    network_mode: none
    entrypoint:
      - semel
      - certs
      - --out=/etc/semel/tls
      - --node=1=semel-1,localhost,127.0.0.1
      - --node=2=semel-2,localhost,127.0.0.1
      - --node=3=semel-3,localhost,127.0.0.1
    volumes: ["tls:/etc/semel/tls"]

  # docker compose run --rm cli COMMAND
  # It shares node 1's loopback, where `cluster init` and `restore` need no token. Its working directory keeps tokens.
  cli:
    <<: *container
    profiles: [tools]
    network_mode: service:semel-1
    environment:
      SEMEL_ENDPOINT: https://localhost:7171
      SEMEL_ADMIN_ENDPOINT: https://localhost:7173
      SEMEL_CA: /etc/semel/tls/clients-ca.pem
    tmpfs: [/tmp]
    volumes: ["tokens:/var/lib/semel", "backups:/var/backups/semel:ro", "tls:/etc/semel/tls:ro"]

volumes:
  data-1:
  data-2:
  data-3:
  backups:
  tls:
  tokens:

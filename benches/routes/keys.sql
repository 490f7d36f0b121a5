CREATE TABLE IF NOT EXISTS idempotency_keys (
    principal text,
    key text,
    fingerprint bytea NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    status integer,
    body text,
    PRIMARY KEY (principal, key)
);

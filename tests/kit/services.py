"""PostgreSQL, Redis and an S3 server."""

import json
from subprocess import PIPE

from .sandbox import ROOT, Sandbox, need, need_tools
from .waiting import WAIT_S, until
from .web import request

S3_SECRET = "secret-of-the-test-server"


def start_postgres(box: Sandbox) -> str:
    """Returns the URL of a new server."""
    script = ROOT / "scripts/with-postgres"
    need(box.run("--available", binary=script, status=None).returncode == 0, "PostgreSQL")
    # Under root the server runs as another user, who cannot enter a test's own TMPDIR.
    # The script stops the server when `cat` reaches the end of its input.
    command = ("env", "-u", "TMPDIR", script, "sh", "-c", "echo $SEMEL_TEST_POSTGRES; cat")
    process = box.spawn("postgres", *command, stdin=PIPE, stdout=PIPE, stderr=None)
    box.callback(process.communicate, timeout=WAIT_S)
    assert process.stdout and (url := process.stdout.readline()), "PostgreSQL did not start"
    return str(url.strip())


def start_redis(box: Sandbox, *flags: str) -> str:
    """Returns the URL of a new server."""
    need_tools("redis-server")
    box.serve(port := box.port(), "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", *flags)
    return f"redis://127.0.0.1:{port}"


def start_s3(box: Sandbox) -> int:
    """Runs SeaweedFS with the buckets `backups` and `keyrings`, and returns its S3 port."""
    need_tools("weed")
    credentials = [{"accessKey": "test", "secretKey": S3_SECRET}]
    identity = {"name": "test", "credentials": credentials, "actions": ["Read", "Write", "List"]}
    box.file("s3.json", json.dumps({"identities": [identity]}))
    ports = {name: box.port() for name in ("master", "volume", "filer", "s3")}
    flags = (
        "-dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -volume.max=100 "
        "-master.volumeSizeLimitMB=1024 -volume.minFreeSpace=0 -filer.localSocket=filer.sock "
        "-s3 -s3.config=s3.json -s3.ip.bind=127.0.0.1 -s3.port.iceberg=0 -s3.localSocket=s3.sock"
    ).split()
    for name, port in ports.items():
        flags += [f"-{name}.port={port}", f"-{name}.port.grpc={box.port()}"]
    url = box.serve(ports["s3"], "weed", "-logtostderr", "server", *flags, HOME=str(box.dir))
    until(lambda: request(f"{url}/status").status == 200, "the S3 server")
    until(lambda: '"fid"' in request(f"127.0.0.1:{ports['master']}/dir/assign").text, "a volume")
    for bucket in ("backups", "keyrings"):
        assert request(f"127.0.0.1:{ports['filer']}/buckets/{bucket}/", method="POST").status == 201
    return ports["s3"]


def s3_variables(port: int) -> dict[str, str]:
    # Even a bug must not reach a real metadata service.
    endpoints = dict.fromkeys(["AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"], f"http://127.0.0.1:{port}")
    return {**endpoints, "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": S3_SECRET}

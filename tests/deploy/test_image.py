"""The OCI image, and the Dockerfile that must give the same one."""

import json
import re
import ssl

from containers import Container
from kit import ROOT
from shell import refused, run


def test_it_holds_one_program_and_the_public_roots(image):
    assert [str(path.relative_to(image.root)) for path in image.root.rglob("*bin/*")] == ["usr/bin/semel"]
    assert len(ssl.create_default_context(cafile=image.root / "etc/ssl/certs/ca-certificates.crt").get_ca_certs()) > 100


def test_it_is_also_a_docker_archive(image, packages, tmp_path):
    version = image.config["Labels"]["org.opencontainers.image.version"]
    archive = f"docker-archive:{next(packages.glob('*.oci.tar'))}:localhost/semel:{version}"
    run("skopeo", "copy", archive, f"dir:{tmp_path}")
    assert json.loads(run("skopeo", "inspect", "--config", f"dir:{tmp_path}"))["config"] == image.config


def test_the_dockerfile_gives_the_same_image(image, packages, checkout, tmp_path):
    build, final = (ROOT / "deploy/Dockerfile").read_text().split("FROM scratch\n")
    settings = dict(line.split(" ", 1) for line in final.splitlines())
    assert {
        "User": settings["USER"],
        "Env": [settings["ENV"]],
        "WorkingDir": settings["WORKDIR"],
        "ExposedPorts": {f"{port}/tcp": {} for port in settings["EXPOSE"].split()},
        "Entrypoint": json.loads(settings["ENTRYPOINT"]),
        "Cmd": json.loads(settings["CMD"]),
    } == {name: value for name, value in image.config.items() if name != "Labels"}
    step = re.search("^RUN scripts/package (.*)", build, re.M)[1]
    run("sh", "-c", f"'{ROOT}/scripts/package' --binary '{checkout}/semel' {step}", cwd=tmp_path)
    assert (tmp_path / "rootfs/var/lib/semel").stat().st_uid == 65532
    run("tar", "--compare", "--numeric-owner", "-f", *tmp_path.glob("packages/*.tar"), "-C", image.root)


def test_the_entry_point_runs_on_a_read_only_root(image, network, tmp_path):
    container = Container(image, network, network.attach(), tmp_path / "container", "semel", {}, [])
    semel = container.command(*image.config["Entrypoint"])
    assert "Usage: semel" in run(*semel, *image.config["Cmd"])
    assert "Read-only file system" in refused(*semel, "keys", "generate", "--out=seal.keys")

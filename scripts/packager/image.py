"""The OCI image: the binary, the shared libraries that it loads, and CA roots. Needs no container engine."""

import gzip
import hashlib
import json
import re
import time
from pathlib import Path
from typing import Any

from .archive import File, Tree, tar, under
from .release import LICENSE, SUMMARY, PackageError, Release, require, run

UID = 65532
# Not /etc/ssl/certs, which also holds the private CAs that the build machine trusts.
PUBLIC_ROOTS = Path("/usr/share/ca-certificates/mozilla")
# deploy/Dockerfile repeats this.
CONFIG = {
    "User": f"{UID}:{UID}",
    "Env": ["PATH=/usr/bin"],
    "WorkingDir": "/var/lib/semel",
    "ExposedPorts": {f"{port}/tcp": {} for port in (7171, 7172, 7173)},
    "Entrypoint": ["/usr/bin/semel"],
    "Cmd": ["--help"],
}


def check_host() -> None:
    require("dpkg-query", "build the image on Debian or Ubuntu, or with deploy/Dockerfile")
    if not any(PUBLIC_ROOTS.glob("*.crt")):
        raise PackageError(f"{PUBLIC_ROOTS} has no certificates; install ca-certificates")


def libraries(release: Release) -> Tree:
    if "(NEEDED)" not in run("readelf", "--dynamic", release.binary):
        return {}
    [loader] = re.findall(r"program interpreter: (.+)\]", run("readelf", "--program-headers", release.binary))
    # The image has no ld.so.cache, so resolve shared libraries only from the default search path.
    listing = run(loader, "--inhibit-cache", "--list", release.binary, LD_LIBRARY_PATH="", LD_PRELOAD="")
    paths = [Path(path) for path in re.findall(r"(/\S+) \(0x", listing)]
    # Before 2.34, glibc loads its resolver at run time, so the loader doesn't list it.
    for libc in [path for path in paths if path.name == "libc.so.6"]:
        paths += [libc.with_name(f"lib{name}.so.2") for name in ("nss_dns", "nss_files", "resolv")]
    return {str(path.relative_to("/")): File(path.read_bytes(), 0o755) for path in paths if path.exists()}


def provenance() -> Tree:
    """Versions and licences of the copied system files, where vulnerability scanners look for them."""
    files = {"etc/os-release": File(Path("/etc/os-release").read_bytes())}
    native = run("dpkg", "--print-architecture").strip()
    for package, architecture in (("libc6", native), ("libgcc-s1", native), ("ca-certificates", "all")):
        status = run("dpkg-query", "--status", f"{package}:{architecture}")
        files[f"var/lib/dpkg/status.d/{package}"] = File(status.encode())
        notice = f"usr/share/doc/{package}/copyright"
        files[notice] = File(Path("/", notice).read_bytes())
    return files


def layer(release: Release) -> bytes:
    roots = b"".join(path.read_bytes().rstrip() + b"\n" for path in sorted(PUBLIC_ROOTS.glob("*.crt")))
    users = f"root:x:0:0::/:/sbin/nologin\nsemel:x:{UID}:{UID}::/var/lib/semel:/sbin/nologin\n"
    files = {
        "usr/bin/semel": release.program,
        "etc/passwd": File(users.encode()),
        "etc/group": File(f"root:x:0:\nsemel:x:{UID}:\n".encode()),
        "etc/nsswitch.conf": File(b"passwd: files\ngroup: files\nhosts: files dns\n"),
        "etc/ssl/certs/ca-certificates.crt": File(roots),
        "tmp/": File(mode=0o1777),
        # A new Docker volume takes the owner of the directory that it is mounted on.
        **dict.fromkeys(["var/lib/semel/", "var/backups/semel/", "etc/semel/tls/"], File(mode=0o755, owner=UID)),
        **under("usr/share/doc/semel", release.licenses),
        **libraries(release),
        **provenance(),
    }
    return tar(files, release.time)


def rootfs(release: Release) -> Path:
    """The image's file system alone, for deploy/Dockerfile."""
    path = release.scratch / f"semel-{release.version}-linux-{release.machine}.rootfs.tar"
    path.write_bytes(layer(release))
    return path


def encode(value: object) -> bytes:
    return json.dumps(value, sort_keys=True).encode()


def blob_path(descriptor: dict[str, Any]) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def build(release: Release) -> Path:
    files = {"oci-layout": File(encode({"imageLayoutVersion": "1.0.0"}))}
    media = "application/vnd.oci.image"

    def blob(kind: str, data: bytes) -> dict[str, Any]:
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        descriptor = {"mediaType": f"{media}.{kind}", "digest": digest, "size": len(data)}
        files[blob_path(descriptor)] = File(data)
        return descriptor

    def document(kind: str, **members: object) -> bytes:
        return encode({"schemaVersion": 2, "mediaType": f"{media}.{kind}", **members})

    contents = layer(release)
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(release.time))
    labels = {"title": "semel", "description": SUMMARY, "version": release.version, "licenses": LICENSE}
    platform = {"os": "linux", "architecture": release.architecture}
    settings = {
        **platform,
        "created": created,
        "config": {**CONFIG, "Labels": {f"org.opencontainers.image.{name}": text for name, text in labels.items()}},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(contents).hexdigest()}"]},
        "history": [{"created": created, "created_by": "scripts/package"}],
    }
    config = blob("config.v1+json", encode(settings))
    packed = blob("layer.v1.tar+gzip", gzip.compress(contents, release.compression, mtime=0))
    manifest = blob("manifest.v1+json", document("manifest.v1+json", config=config, layers=[packed]))
    # With `localhost/`, an engine never looks for the name in a public registry.
    tag = f"localhost/semel:{release.version}"
    names = {"org.opencontainers.image.ref.name": release.version, "io.containerd.image.name": tag}
    listed = {**manifest, "platform": platform, "annotations": names}
    files["index.json"] = File(document("index.v1+json", manifests=[listed]))
    # `docker load` reads this file instead of the index, unless it uses the containerd image store.
    docker = {"Config": blob_path(config), "RepoTags": [tag], "Layers": [blob_path(packed)]}
    files["manifest.json"] = File(encode([docker]))
    path = release.scratch / f"semel-{release.version}-linux-{release.machine}.oci.tar"
    path.write_bytes(tar(files, release.time))
    return path

"""The npm package `semel-server`. It has only the binary, so installing it runs no script."""

import gzip
import json
from pathlib import Path

from .archive import File, tar, under
from .release import LICENSE, REPOSITORY, SUMMARY, Release

NODE_ARCHITECTURES = {"x86_64": "x64", "aarch64": "arm64"}


def build(release: Release) -> Path:
    cpu = NODE_ARCHITECTURES[release.machine]
    manifest = {
        "name": "semel-server",
        "version": release.version,
        "description": SUMMARY,
        "license": LICENSE,
        "repository": {"type": "git", "url": f"git+{REPOSITORY}.git"},
        "os": ["linux"],
        "cpu": [cpu],
        "bin": {"semel": "bin/semel"},
        # Yarn would keep the binary inside a zip file.
        "preferUnplugged": True,
    }
    files = {
        "package.json": File(f"{json.dumps(manifest, indent=2)}\n".encode()),
        "bin/semel": release.program,
        **release.licenses,
    }
    path = release.scratch / f"semel-server-{release.version}-linux-{cpu}.tgz"
    path.write_bytes(gzip.compress(tar(under("package", files), release.time), release.compression, mtime=0))
    return path

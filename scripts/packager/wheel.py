"""The wheel `semel-server`. It has no Python module, so it shares no name or file with the SDK, `semel`."""

import base64
import hashlib
import re
import stat
import time
import zipfile
from pathlib import Path

from .archive import File, under
from .release import LICENSE, REPOSITORY, SUMMARY, Release, run

# The libraries that a Rust program may need and that every manylinux system has.
MANYLINUX_LIBRARY = re.compile(r"(lib(c|m|dl|rt|pthread|gcc_s)|ld-linux-[\w-]+)\.so\.\d+")
GLIBC_MINOR_MIN = 17


def platform_tag(elf: str, machine: str) -> str:
    """The PEP 600 tag for a binary, given its dynamic section and symbol versions as readelf prints them."""
    libraries = re.findall(r"\(NEEDED\).*\[(.+)\]", elf)
    if not all(map(MANYLINUX_LIBRARY.fullmatch, libraries)) or re.search(r"GLIBC_(?!2\.)", elf):
        return f"linux_{machine}"
    minor = max([GLIBC_MINOR_MIN, *map(int, re.findall(r"GLIBC_2\.(\d+)", elf))])
    return f"manylinux_2_{minor}_{machine}"


def record(path: str, file: File) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(file.data).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(file.data)}\n"


def build(release: Release) -> Path:
    version = release.version.replace("-alpha.", "a").replace("-beta.", "b").replace("-rc.", "rc")
    name = f"semel_server-{version}"
    elf = run("readelf", "--wide", "--dynamic", "--version-info", release.binary)
    tag = f"py3-none-{platform_tag(elf, release.machine)}"
    metadata = (
        f"Metadata-Version: 2.4\nName: semel-server\nVersion: {version}\nSummary: {SUMMARY}\n"
        f"Project-URL: Source, {REPOSITORY}\n"
        f"License-Expression: {LICENSE}\n" + "".join(f"License-File: {file}\n" for file in sorted(release.licenses))
    )
    header = f"Wheel-Version: 1.0\nGenerator: semel\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = {
        f"{name}.data/scripts/semel": release.program,
        **under(f"{name}.data/data/share", release.share),
        **under(f"{name}.dist-info/licenses", release.licenses),
        f"{name}.dist-info/METADATA": File(metadata.encode()),
        f"{name}.dist-info/WHEEL": File(header.encode()),
    }
    members = sorted(files.items())
    index = f"{name}.dist-info/RECORD"
    members.append((index, File(("".join(record(*member) for member in members) + f"{index},,\n").encode())))
    path = release.scratch / f"{name}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for member, file in members:
            info = zipfile.ZipInfo(member, time.gmtime(release.time)[:6])
            info.external_attr = (stat.S_IFREG | file.mode) << 16
            archive.writestr(info, file.data, zipfile.ZIP_DEFLATED, release.compression)
    return path

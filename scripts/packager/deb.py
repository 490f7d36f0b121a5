"""The Debian package. Its maintainer scripts are in deploy/debian."""

import gzip
import hashlib
import os
from pathlib import Path

from .archive import File, Tree, entries, under
from .release import LICENSE, SUMMARY, Release, run, source


def write(root: Path, files: Tree) -> None:
    for name, file in [("./", File(mode=0o755)), *entries(files)]:
        path = root / name
        if name.endswith("/"):
            path.mkdir(parents=True, exist_ok=True)
        else:
            path.write_bytes(file.data)
        path.chmod(file.mode)


def build(release: Release) -> Path:
    version = release.version.replace("-", "~")
    share = {path.replace("site-functions", "vendor-completions"): file for path, file in release.share.items()}
    notice = f"License: {LICENSE}\n\nFor the first, see /usr/share/common-licenses/Apache-2.0. The second follows.\n\n"
    files = {
        "usr/bin/semel": release.program,
        "lib/systemd/system/semel.service": source("deploy/systemd/semel.service"),
        "lib/systemd/system/semel-time-sync.service": source("deploy/systemd/semel-time-sync.service"),
        "usr/share/doc/semel/copyright": File(notice.encode() + release.licenses["LICENSE-MIT"].data),
        "usr/share/doc/semel/changelog.gz": File(gzip.compress(source("CHANGELOG.md").data, mtime=0)),
        **under("usr/share/doc/semel", release.licenses),
        **under("usr/share", share),
    }
    sums = (f"{hashlib.md5(files[path].data, usedforsecurity=False).hexdigest()}  {path}\n" for path in sorted(files))
    metadata = {
        "conffiles": File(b"/etc/semel/semel.toml\n"),
        "md5sums": File("".join(sums).encode()),
        **{name: source(f"deploy/debian/{name}", 0o755) for name in ("postinst", "prerm", "postrm")},
    }
    root = release.scratch / "debian/semel"
    write(root, {**files, "etc/semel/semel.toml": source("deploy/systemd/semel.toml"), **under("DEBIAN", metadata)})

    # dpkg-shlibdeps runs only inside a source package.
    (root.parent / "control").write_text("Source: semel\n")
    # Debian's libraries come first, because a compiler that was installed by hand has copies that no package owns.
    system = "-l/lib/" + run("dpkg-architecture", "-qDEB_HOST_MULTIARCH").strip()
    depends = run("dpkg-shlibdeps", system, "-O", root / "usr/bin/semel", cwd=release.scratch)
    libraries = depends.partition("=")[2].strip()
    maintainer = os.environ.get("DEBFULLNAME", "Semel maintainers")
    if address := os.environ.get("DEBEMAIL"):
        maintainer += f" <{address}>"
    fields = {
        "Package": "semel",
        "Version": version,
        "Architecture": release.architecture,
        "Maintainer": maintainer,
        "Installed-Size": sum(len(file.data) // 1024 + 1 for file in files.values()),
        "Depends": ", ".join(filter(None, [libraries, "passwd"])),
        "Recommends": "ca-certificates",
        "Section": "database",
        "Priority": "optional",
        "Description": f"{SUMMARY}\n Contains the server, the reverse proxy, the command line and a systemd unit.",
    }
    write(root, {"DEBIAN/control": File("".join(f"{name}: {value}\n" for name, value in fields.items()).encode())})
    path = release.scratch / f"semel_{version}_{release.architecture}.deb"
    compression = "-Zxz" if release.compression else "-Znone"
    run("dpkg-deb", "--root-owner-group", compression, "--build", root, path, SOURCE_DATE_EPOCH=str(release.time))
    return path

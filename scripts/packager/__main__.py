"""Build Semel's packages for this machine's architecture, and SHA256SUMS."""

from __future__ import annotations

import argparse
import hashlib
import sys
import tempfile
from pathlib import Path

from . import cargo, deb, image, npm, tarball, wheel
from .archive import File
from .release import ROOT, PackageError, Release, require

BUILDERS = {
    "tar": tarball.build,
    "deb": deb.build,
    "wheel": wheel.build,
    "npm": npm.build,
    "image": image.build,
    "rootfs": image.rootfs,
}
DEFAULT_FORMATS = ["tar", "deb", "wheel", "npm", "image"]


def package(formats: list[str], binary: Path | None, pgo: str | None, out: Path, fast: bool) -> None:
    if sys.platform != "linux":
        raise PackageError("packages are built on Linux; elsewhere, use `cargo install --path . --locked`")
    # Checked first, because the compilation takes minutes.
    require("readelf", "install binutils")
    if "deb" in formats:
        require("dpkg-shlibdeps", "install dpkg-dev, or name only the formats `tar wheel npm`")
    if {"image", "rootfs"} & set(formats):
        image.check_host()
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".partial-", dir=out) as scratch:
        program, notices = (binary, None) if binary else cargo.build(pgo)
        release = Release(program.resolve(), Path(scratch).resolve(), fast)
        if notices:
            release.licenses["LICENSE-THIRD-PARTY"] = File(notices)
        # Nothing in `out` is replaced until every format has been built.
        for path in [BUILDERS[name](release) for name in dict.fromkeys(formats)]:
            print(path.replace(out / path.name))
    packages = sorted(path for path in out.glob("semel[-_]*") if path.suffix in (".gz", ".tgz", ".deb", ".whl", ".tar"))
    sums = out / "SHA256SUMS"
    sums.write_text("".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in packages))
    print(sums)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/package", description=__doc__)
    parser.add_argument(
        "formats",
        nargs="*",
        metavar="FORMAT",
        help="tar, deb, wheel, npm, image (the default is these five), or rootfs",
    )
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--binary", type=Path, metavar="FILE", help="package this instead of building")
    source.add_argument(
        "--pgo",
        metavar="off|FILE",
        help="build without profile-guided optimization, or from this profile. The default trains one, which takes "
        "three builds, if nginx and llvm-profdata are installed and SOURCE_DATE_EPOCH is not set",
    )
    parser.add_argument("--out", type=Path, metavar="DIR", help="output directory (default: target/packages)")
    parser.add_argument("--fast", action="store_true", help="don't compress; for tests")
    options = parser.parse_intermixed_args()
    for name in options.formats:
        if name not in BUILDERS:
            parser.error(f"unknown format {name!r}; choose from {', '.join(BUILDERS)}")
    out = options.out or ROOT / "target/packages"
    try:
        package(options.formats or DEFAULT_FORMATS, options.binary, options.pgo, out, options.fast)
    except (PackageError, OSError) as error:
        sys.exit(f"scripts/package: {error}")


if __name__ == "__main__":
    main()

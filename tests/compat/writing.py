"""What the scripts that write fixtures have in common."""

import datetime
import os
import subprocess
import tarfile
import time

from harness import DAY_S, WINDOW_S, need
from kit import ROOT

LEASE_MS, TOKEN_S = 30 * DAY_S * 1000, 366 * DAY_S  # the longest that the product allows
LONGEST = {"replay_s_max": WINDOW_S, "evidence_s_max": WINDOW_S, "replay_s": WINDOW_S, "evidence_s": WINDOW_S}
ARCHIVE_BYTES_MAX = 2_000_000


def stamp(in_s=0):
    return datetime.datetime.fromtimestamp(int(time.time() + in_s), datetime.timezone.utc).strftime(
        "%Y-%m-%dT%H:%M:%S.000Z"
    )


def good(answer):
    need("code" not in answer, f"refused: {answer}")
    return answer


def released_clients(commit, root):
    """Extracts a release's SDKs from Git, and returns their directory."""
    archive = subprocess.check_output(["git", "archive", commit, "clients"], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=root, input=archive, check=True)
    return root / "clients"


def pack(out, name, root, *members):
    def plain(info):
        info.uid, info.gid, info.uname, info.gname = 0, 0, "", ""
        return info

    for member in members:
        for path in (root / member).rglob("*"):
            need(
                not path.is_file() or os.fsencode(root) not in path.read_bytes(),
                f"{path.name} names the directory that it was made in",
            )
    with tarfile.open(out / f"{name}.tar.xz", "w:xz", preset=6) as tar:
        for member in members:
            tar.add(root / member, member, filter=plain)
    size = (out / f"{name}.tar.xz").stat().st_size
    need(size < ARCHIVE_BYTES_MAX, f"{name}.tar.xz has {size} bytes")
    print(f"{name}.tar.xz  {size} bytes", flush=True)

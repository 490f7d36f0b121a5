"""A network namespace for the run. Restate's server asks GitHub for its latest release, and no setting stops that."""

import ctypes
import fcntl
import os
import socket
import struct
import sys
from pathlib import Path

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def confine_to_loopback() -> None:
    """Leaves this process and its later children no network but a loopback interface of their own."""
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | (CLONE_NEWUSER if user else 0)):
        reason = os.strerror(ctypes.get_errno())
        sys.exit(f"could not create a network namespace: {reason}. Allow user namespaces, or run this as root.")
    if user:
        for name, text in {"uid_map": f"{user} {user} 1", "setgroups": "deny", "gid_map": f"{group} {group} 1"}.items():
            Path("/proc/self", name).write_text(text)
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))

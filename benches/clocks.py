"""The CPU time of other processes (Linux)."""

import ctypes
import os
import time


def cpu_s(pid: int) -> float:
    """Reads the process's CPU clock, because /proc only counts in steps of 10 ms."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)

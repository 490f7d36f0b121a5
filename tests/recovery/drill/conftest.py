import sys

from kit import ROOT

sys.path[:0] = [str(ROOT / "examples"), str(ROOT / "clients/python/src")]

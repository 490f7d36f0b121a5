import sys

from kit import ROOT

# What runs today's pages and programs also runs the release's.
sys.path += [str(ROOT / path) for path in ("tests/docs", "tests/docs/start", "tests/compat", "clients/java")]

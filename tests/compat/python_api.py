"""Lists breaking changes between two source directories of the Python SDK. scripts/check-api runs it."""

import sys

import griffe


def main(released: str, current: str) -> int:
    old, new = (griffe.load("semel", search_paths=[path], allow_inspection=False) for path in (released, current))
    # Griffe compares the source text of values, so it would report the version and each rewritten assignment.
    ignored = griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE
    breaks = [change for change in griffe.find_breaking_changes(old, new) if change.kind != ignored]
    for change in breaks:
        print(change.explain())
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

"""Adds the markers of kit/manual.py to a page of release 0.7.0, which had none. Delete this with the next release."""

import re

NAMES = {
    "Install": "install",
    "Protect a route": "route",
    "Run a function once": "function",
    "Write the checkout": "checkout",
    "Run the checkout": "run-checkout",
    "Crash-test it": "crash-test",
}
SECTION = re.compile(rf"^## ({'|'.join(NAMES)})\n.*?(?=^## |\Z)", re.M | re.S)
OPENING = re.compile(r"(as `(\S+)`:)?\n\n(?=```\w)")


def add_markers(page: str) -> str:
    """Each marker takes the place of an empty line, so a block keeps its line number."""

    def mark(section: re.Match[str]) -> str:
        def marker(opening: re.Match[str]) -> str:
            words = " ".join(filter(None, [NAMES[section[1]], opening[2]]))
            return f"{opening[1] or ''}\n<!-- test: {words} -->\n"

        return OPENING.sub(marker, section[0])

    # The deployment page has a section "Install" too.
    return SECTION.sub(mark, page) if "\n## Write the checkout\n" in page else page

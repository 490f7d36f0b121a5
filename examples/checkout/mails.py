"""Compares the mails that were sent or are held with the orders."""

from collections import Counter
from collections.abc import Mapping

SENT_LATER = "mails refused, and sent later"
HELD = "mails held for a person"
HELD_WITHOUT_FAULT = "  not begun at a kill or a pause"
TWICE = "mailed more than once"
LOST = "mails neither sent nor held"
STRAY = "mailed, but no order"


def audit(
    ordered: set[int],
    sent: Counter[int],
    refused: set[int],
    held: Mapping[int, float],
    faults: list[tuple[float, float]],
) -> dict[str, int]:
    """`held` has the time at which each step began, and `faults` the periods in which a fault could catch one."""
    return {
        SENT_LATER: len(refused & sent.keys()),
        HELD: len(held),
        HELD_WITHOUT_FAULT: sum(not any(start <= at <= end for start, end in faults) for at in held.values()),
        TWICE: sum(count > 1 for count in sent.values()),
        LOST: len(ordered - sent.keys() - held.keys()),
        STRAY: len(sent.keys() - ordered),
    }

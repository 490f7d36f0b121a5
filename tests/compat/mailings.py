"""The calls of the function `mailing` in `programs/checkout.*`, for make_mailings.py and test_mailings.py.

It has an optional `resend` step, five letters that are held after a failure, and five texts that are sent again.
"""

from __future__ import annotations

from checkouts import Case

LETTERS, TEXTS = ([f"{name}-{number}" for number in range(1, 6)] for name in ("letter", "text"))
POINTS = ["notify", *LETTERS, *TEXTS]
DECLINED = "letter-2"
#: The items of each step that are done, and that are declined.
RESULT = ["4/1", "5/0"]


class Mailing(Case):
    #: `retry` or `worker`: who goes on with it in the test.
    finisher: str
    #: The points at which the provider acted and then failed. At `point`, if any, the node was killed.
    failing: list[str]
    stopped: bool

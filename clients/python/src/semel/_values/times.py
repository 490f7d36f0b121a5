"""When the client says that it first sent a request. After a restore, this proves that a key is new."""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone

from .._http.contract.message import Request
from . import rules

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


def created_at(request: Request) -> str | None:
    """The claim's `created_at`. The first of the headers that is present decides, even if it is malformed."""
    name = next((name for name in rules.FIRST_SENT_HEADERS if name in request.headers), "")
    moment = parse(request.headers.joined(name).decode("latin-1"))
    return None if moment is None else to_wire(moment)


def parse(text: str) -> datetime | None:
    """An HTTP date or an RFC 3339 time. None for a day or time that does not exist, or a leap second."""
    if match := re.fullmatch(rules.FIRST_SENT_HTTP_DATE, text):
        day, name, year, time = match.groups()
        text = f"{year}-{rules.FIRST_SENT_MONTHS.index(name) + 1:02}-{day}T{time}Z"
    if not (match := re.fullmatch(rules.FIRST_SENT_RFC3339, text)):
        return None
    date, time, fraction, offset = match.groups("")
    try:
        return datetime.fromisoformat(f"{date}T{time}.{fraction[:3]:0<3}{offset or '+00:00'}")
    except ValueError:
        return None


def to_wire(moment: datetime | float) -> str | None:
    """In UTC, rounded down to milliseconds. A number is Unix seconds. None before 1970 or after 9999."""
    try:
        utc = moment.astimezone(timezone.utc) if isinstance(moment, datetime) else _EPOCH + timedelta(seconds=moment)
    except (OverflowError, ValueError):
        return None
    return utc.isoformat(timespec="milliseconds").replace("+00:00", "Z") if utc >= _EPOCH else None

"""Reads and writes the time at which a request was first made. After a restore, it proves that a key is new."""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone

from . import rules

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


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
    except OverflowError, ValueError:
        return None
    return utc.isoformat(timespec="milliseconds").replace("+00:00", "Z") if utc >= _EPOCH else None

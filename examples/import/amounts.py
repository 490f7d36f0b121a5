"""Reads amounts of money as spreadsheets write them."""

from __future__ import annotations

import re
from decimal import Decimal

#: Currencies with two decimal places. Other letters, such as CR or MIO, could change the amount.
CODES = "AUD|BRL|CAD|CHF|CNY|CZK|DKK|EUR|GBP|HKD|INR|MXN|NOK|NZD|PLN|RON|SEK|SGD|TRY|USD|ZAR"
SYMBOLS = {"$": {"AUD", "CAD", "HKD", "MXN", "NZD", "SGD", "USD"}, "€": {"EUR"}, "£": {"GBP"}}

_CURRENCY = re.compile(rf" ?([$€£]|{CODES}) ?", re.I)
_AMOUNT = re.compile(
    r"(?P<sign>[-+]?)(?P<units>\d{0,15}|[1-9]\d{0,2}(?P<group>[.,' ])(\d{2,3}(?P=group)){0,3}\d{3})"
    r"(?:(?P<point>[.,])(?P<cents>\d\d?|\d\d00+))?"
)


class Amounts:
    """The amounts of one file, which must be in one currency."""

    def __init__(self) -> None:
        self._possible: set[str] = set()

    def read(self, text: str, currency: str) -> int:
        """The amount in cents. `currency` is the row's cell of that name, or empty."""
        for mark in filter(None, (*_CURRENCY.findall(text), currency)):
            named = SYMBOLS.get(mark, {mark.upper()})
            self._possible = named & (self._possible or named)
            if not self._possible:
                raise ValueError(f"{mark[:40]!r} is a second currency; use one file and database for each")
        return parse_cents(text)


def is_amount(text: str) -> bool:
    try:
        parse_cents(text)
    except ValueError:
        return False
    return True


def parse_cents(text: str) -> int:
    if re.search(rf"[\d.,](?:{_CURRENCY.pattern})+[\d.,]", text, re.I):
        raise ValueError(f"{text[:40]!r} has a currency between its digits; write it like 1234.50")
    plain = _CURRENCY.sub("", text).replace("\u2212", "-").replace("\u2019", "'").removeprefix("'")
    plain = re.sub(r"^\((.*)\)$|^(.*)-$", r"-\1\2", plain)
    if re.fullmatch(r"-?\d([.,]\d{1,20})?[eE][-+]\d\d?", plain):
        cents = Decimal(plain.replace(",", ".")).scaleb(2)
        # A spreadsheet saves the digits that it shows, so 1.23E+04 may have been 12345.67.
        if int(cents.as_tuple().exponent) > 0 or cents != int(cents) or abs(cents) >= 10**17:
            raise ValueError(f"the amount {text!r} may have been rounded; format the column with two decimal places")
        return int(cents)
    found = _AMOUNT.fullmatch(plain)
    if not found or not (found["units"] or found["cents"]) or (found["point"] and found["point"] == found["group"]):
        raise ValueError(f"{text[:40]!r} is not an amount; write it like 1234.50")
    if re.fullmatch(r"[-+]?\d+[.,]\d{3}", plain):
        raise ValueError(f"the amount {text!r} is ambiguous; write it with two decimal places")
    return int(found["sign"] + re.sub(r"\D", "", found["units"]) + (found["cents"] or "").ljust(2, "0")[:2])

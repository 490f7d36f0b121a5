"""Reads payments from a CSV file as spreadsheets save it.

Values are normalized, so a file that was opened and saved again has the same keys and fingerprints.
"""

from __future__ import annotations

import codecs
import csv
import hashlib
import itertools
import json
import re
import unicodedata
import warnings
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, TextIO

from amounts import Amounts, is_amount

COLUMNS = ("id", "name", "amount")
DELIMITERS = ",;\t|"
TITLE_LINES_MAX = 50
LINE_CHARACTERS_MAX = 1 << 20
ROWS_WITHOUT_ID_MAX = 5_000_000

_TOTAL = re.compile(r"(grand |sub-?|running )?(totals?|sum|summe|gesamt(summe|betrag)?|totaal|totale)(:|(?= )|$)", re.I)


class Payment(NamedTuple):
    id: str
    name: str
    cents: int


def read(path: Path, encoding: str | None = None) -> Iterator[tuple[int, Payment]]:
    """Each payment with its line number. Raises `ValueError` for a bad line, so read to the end before using any."""
    with path.open(encoding=encoding or _detect_encoding(path)) as file:
        lines = _lines(file)
        header_line, delimiter, header = _find_header(lines)
        reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True, strict=True)
        rows, splits = _Rows(header), _Splits(header, delimiter)
        try:
            for raw in reader:
                cells = [_clean(cell) for cell in raw]
                if not any(cells) or [cell.lower() for cell in cells] == header:
                    continue
                payment = rows.payment(cells)
                splits.note(header_line + reader.line_num, cells)
                yield header_line + reader.line_num, payment
        except UnicodeError:
            raise
        except (csv.Error, ValueError) as error:
            raise ValueError(f"line {header_line + reader.line_num}: {error}") from None
        splits.check()


class _Splits:
    """Finds an amount such as 1,234.50 whose comma, for lack of quotes, has moved a part of it into the next column."""

    def __init__(self, header: list[str], delimiter: str) -> None:
        self._at, self._delimiter = header.index("amount"), delimiter
        self._first: str | None = None
        self._next_has_numbers = False

    def note(self, line: int, cells: list[str]) -> None:
        amount, *rest = cells[self._at :]
        if not (rest and rest[0]):
            return
        joined = f"{amount}{self._delimiter}{rest[0]}"
        if is_amount(joined) or ("," not in amount and re.fullmatch(r"\D*\d{1,3},\d{3}\W*", joined)):
            advice = "if that is one amount, put it in quotes; otherwise write the amount with two decimal places"
            self._first = self._first or f"line {line}: {joined[:40]!r} is in two cells; {advice}"
        else:
            self._next_has_numbers |= is_amount(rest[0])

    def check(self) -> None:
        """Two numbers side by side are as they should be if another row shows that the second column has numbers."""
        if self._first and not self._next_has_numbers:
            raise ValueError(self._first)


class _Rows:
    """Turns the rows of one file into payments."""

    def __init__(self, header: list[str]) -> None:
        self._header = header
        self._last_needed = max(header.index(column) for column in COLUMNS if column in header)
        self._amounts = Amounts()
        self._occurrences: Counter[str] = Counter()
        self._sum = 0
        if "id" not in header:
            warnings.warn("there is no id column, so a row that you edit later will count as a new one", stacklevel=1)

    def payment(self, cells: list[str]) -> Payment:
        row = dict(zip(self._header, cells, strict=False))
        if self._may_have_shifted(cells, row.get("name", "")):
            advice = "put quotes around a cell that contains the separator, and leave no cell out"
            raise ValueError(f"expected {len(self._header)} cells, found {len(cells)}; {advice}")
        name, cents = row["name"], self._amounts.read(row["amount"], row.get("currency", ""))
        if self._is_total(row.get("id"), name, cents):
            raise ValueError("this row looks like a total; remove it, or give the payment an id and a name")
        self._sum += cents
        return Payment(_id(row["id"]) if "id" in row else self._derived_id(cells, cents), name, cents)

    def _may_have_shifted(self, cells: list[str], name: str) -> bool:
        """A row may have more or fewer cells than the header only if that can't have moved one that counts."""
        if len(cells) > len(self._header):
            return any(cells[self._last_needed + 1 :])
        return len(cells) <= self._last_needed or (any(self._header[len(cells) :]) and is_amount(name))

    def _is_total(self, key: str | None, name: str, cents: int) -> bool:
        adds_up = cents == self._sum != 0
        if key is None:
            return not name or bool(_TOTAL.fullmatch(name) or (adds_up and _TOTAL.match(name)))
        return bool(_TOTAL.match(key) or (adds_up and (not name or _TOTAL.fullmatch(name))))

    def _derived_id(self, cells: list[str], cents: int) -> str:
        """A digest of the whole row, and its number among equal rows: two equal payments are still two."""
        content = sorted(pair for pair in zip(self._header, cells, strict=False) if pair[1] and pair[0] != "amount")
        digest = hashlib.sha256(json.dumps([cents, content]).encode()).hexdigest()[:32]
        self._occurrences[digest] += 1
        if len(self._occurrences) > ROWS_WITHOUT_ID_MAX:
            raise ValueError(f"more than {ROWS_WITHOUT_ID_MAX} rows need an id column")
        return f"{digest}-{self._occurrences[digest]}"


def _detect_encoding(path: Path) -> str:
    with path.open("rb") as file:
        start = file.read(4)
        if start in (b"PK\x03\x04", b"\xd0\xcf\x11\xe0"):
            raise ValueError('this is a workbook; save it as "CSV UTF-8"')
        if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return "utf-16"
        if b"\0" in start:
            return "utf-16-le" if start[0] else "utf-16-be"
        file.seek(0)
        seen_utf8 = False
        try:
            for text in codecs.iterdecode(iter(lambda: file.read(1 << 16), b""), "utf-8"):
                seen_utf8 |= not text.isascii()
        except UnicodeDecodeError as error:
            if seen_utf8 or not error.object[: error.start].isascii():
                raise
            warnings.warn(
                "the file is not UTF-8, so it is read as Windows-1252; --encoding overrides that", stacklevel=1
            )
            return "cp1252"
    return "utf-8"


def _lines(file: TextIO) -> Iterator[str]:
    while line := file.readline(LINE_CHARACTERS_MAX + 1):
        if len(line) > LINE_CHARACTERS_MAX:
            raise ValueError(f"a line is longer than {LINE_CHARACTERS_MAX} characters")
        yield re.sub(r'"[ ]+$', '"', line.strip("\ufeff\x1a").replace("\0", ""))


def _find_header(lines: Iterator[str]) -> tuple[int, str, list[str]]:
    for number, line in enumerate(itertools.islice(lines, TITLE_LINES_MAX), 1):
        for delimiter in DELIMITERS:
            cells = next(csv.reader([line[: csv.field_size_limit()]], delimiter=delimiter, skipinitialspace=True), [])
            header = [_clean(cell).lower() for cell in cells]
            if header.count("id") <= header.count("name") == header.count("amount") == 1:
                return number, delimiter, header
    raise ValueError(f"no header in the first {TITLE_LINES_MAX} lines; it needs one column each for name and amount")


def _clean(cell: str) -> str:
    if not cell.isascii():
        cell = unicodedata.normalize("NFC", re.sub("[\xa0\u202f]", " ", re.sub("[\u200b\ufeff]", "", cell)))
    cell = cell.strip()
    return cell[2:-1] if cell.startswith('="') and cell.endswith('"') else cell


def _id(text: str) -> str:
    text = text.removeprefix("'")
    if not text.rstrip(":") or _TOTAL.match(text):
        raise ValueError("this row has no id; add one, or remove the row if it is a total")
    if re.fullmatch(r"\d([.,]\d+)?[eE]\+\d+|\d{1,3}([,. ]\d{3})+", text):
        raise ValueError(f"the id {text!r} was formatted as a number; export the column as text")
    # Spreadsheets drop leading zeros, which must not make a row look new.
    number = re.fullmatch(r"0*(\d{1,40})([.,]0+)?", text)
    return number[1] if number else text

"""The manual's crontab line runs its job once a day, also when the clocks change."""

import re
import sys
import tempfile
import unittest
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from kit import ROOT, SEMEL, Sandbox, need_tools, start_dev

#: Each zone's clocks change on the second of four days from this date. Santiago skips its midnight.
CHANGES = [
    ("Pacific/Auckland", "2030-09-28"),
    ("Pacific/Auckland", "2030-04-06"),
    ("Europe/London", "2030-03-30"),
    ("America/Santiago", "2031-09-06"),
]


class Crontab(unittest.TestCase):
    def test_two_hosts_run_four_jobs_in_four_days(self) -> None:
        need_tools("faketime")
        (line,) = re.findall(r"^0 0 \* \* \* (.*)", (ROOT / "docs/guides/run-once.md").read_text("utf-8"), re.M)
        command = line.replace(r"\%", "%").replace("send-report", "sh -c 'echo ran >> runs'")
        script = f'date() {{ faketime "@$NOW" date "$@"; }}; semel() {{ "{SEMEL}" "$@"; }}; {command}'
        with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as box:
            box.env["SEMEL_ENDPOINT"] = start_dev(box).url
            for zone, first in CHANGES:
                runs, start = box.file("runs", ""), datetime.fromisoformat(first).replace(tzinfo=ZoneInfo(zone))
                for day in range(4):
                    for skew_s in (-1, 1):
                        now = int((start + timedelta(days=day)).timestamp()) + skew_s
                        box.run("-c", script, binary="sh", TZ=zone, NOW=str(now))
                        with self.subTest(zone=zone, first=first, day=day, skew_s=skew_s):
                            self.assertEqual(runs.read_text().count("ran"), day + 1)

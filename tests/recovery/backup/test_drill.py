"""The manual's drill against S3. tests/docs runs it against a directory."""

import subprocess
import sys

from backup_harness import backed_up
from kit import ROOT, SEMEL


def test_the_drill_in_a_bucket(site):
    env = site.box.env | {"SEMEL_BIN": str(SEMEL), "BACKUPS": "s3://backups/drill"}
    command = [sys.executable, "tests/docs/console.py", "docs/operations/backup.md"]
    subprocess.run(command, cwd=ROOT, env=env, check=True)
    assert backed_up(site, "s3://backups/drill/continuous")["records"] == "1"

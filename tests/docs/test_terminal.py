"""What the CLI prints and reads: callers' text can't control a terminal, and errors in files have a position."""

from __future__ import annotations

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

import console

# An escape sequence, a forged line, a C1 control, DEL, a line separator and a right-to-left override.
HOSTILE = "\x1b[31mx\nforged\r\x9b\x7f\u2028\u202e"


class Terminal(unittest.TestCase):
    node: console.Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = console.Node()
        cls.addClassCleanup(cls.node.stop)

    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def semel(self, *arguments: str, status: int = 0) -> str:
        done = subprocess.run(
            [str(console.BINARY), *arguments],
            env={"SEMEL_ENDPOINT": self.node.endpoint},
            cwd=self.directory,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=60,
        )
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout.decode()

    def write(self, name: str, text: str) -> str:
        (self.directory / name).write_bytes(text.encode())
        return name

    def assert_escaped(self, *arguments: str, status: int = 0) -> None:
        for form in ([], ["--json"]):
            with self.subTest(command=arguments[0], form=form):
                text = self.semel(*arguments, *form, status=status)
                self.assertIn("forged", text)
                self.assertNotRegex(text, "\nforged|[\x1b\r\x9b\x7f\u2028\u202e]")

    def test_record_text_is_escaped_by_every_command(self) -> None:
        record = ("charge", "hostile")
        fence = json.loads(self.semel("claim", *record, "--label", f"{HOSTILE}={HOSTILE}", "--json"))["fence"]
        body = self.write("body", HOSTILE)
        self.semel("checkpoint", *record, "--fence", fence, "--name", "sent", "--data", body)
        self.semel("suspend", *record, "--fence", fence, "--reason", HOSTILE)
        for command in ("get", "claim", "history", "investigate"):
            self.assert_escaped(command, *record)
        self.assert_escaped("list")
        self.assertEqual(json.loads(self.semel("get", *record, "--json"))["labels"], {HOSTILE: HOSTILE})
        self.semel("resolve", *record, "--completed", body, "--evidence", HOSTILE)
        self.assert_escaped("get", *record, "--with-outcome")
        self.assert_escaped("audit", "export", "--tenant", "default")
        export = self.write("audit", self.semel("audit", "export", "--tenant", "default"))
        self.assertIn("intact", self.semel("verify", "audit", export))

    def test_errors_and_request_differences_are_escaped(self) -> None:
        self.assert_escaped("fingerprint", HOSTILE, status=2)
        self.assert_escaped("fingerprint", self.write("a", json.dumps({HOSTILE: 1})), self.write("b", "{}"), status=1)

    def test_labels_are_printed_as_given(self) -> None:
        self.semel("claim", "charge", "labels", "--label", "data=YWJj", "--label", "order_id=7")
        self.assertRegex(self.semel("get", "charge", "labels", "--details"), r"labels data +YWJj\nlabels order_id +7\n")

    def test_errors_in_files_have_a_line_and_column(self) -> None:
        request = self.write("request.json", '{\r\n  "é": oops\r\n}')
        self.assertIn("request.json, line 2, column 8: ", self.semel("fingerprint", request, status=2))
        config = self.write("semel.toml", "[raft]\n  heartbeat = 1\n")
        self.assertIn("semel.toml, line 2, column 3: ", self.semel("serve", "--config", config, status=2))
        self.assertIn("line 1, column 8: ", self.semel("verify", "audit", self.write("audit", '{"seq":x}'), status=1))
        keys = self.write("seal.keys", "[[key]]\nid = true\n")
        (self.directory / keys).chmod(0o600)
        self.assertIn("line 2, column 6: ", self.semel("keys", "generate", "--out", keys, status=1))

    def test_a_byte_order_mark_does_not_change_a_request(self) -> None:
        saved, plain = self.write("a", '\ufeff{"amount": 1}\r\n'), self.write("b", '{"amount":1}')
        self.assertIn("same fingerprint", self.semel("fingerprint", saved, plain))

    def test_an_endpoint_needs_no_scheme(self) -> None:
        self.assertIn("STATE", self.semel("list", "--endpoint", self.node.endpoint.removeprefix("http://")))


if __name__ == "__main__":
    unittest.main()

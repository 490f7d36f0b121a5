"""What a resolver is asked about a step, and what the guide's resolver makes of it."""

import json
import re
import sys

from durable import Api, Call
from kit import ROOT, Sandbox, start_dev

GUIDE = (ROOT / "docs/operations/resolvers.md").read_text("utf-8")


def test_the_guides_resolver_finds_a_step_by_the_labels_of_its_call(box: Sandbox) -> None:
    api = Api(start_dev(box))
    charged, uncharged, unlabelled = (Call(api, labels=labels) for labels in [{"order": "7"}, {"order": "8"}, {}])
    for call in [charged, uncharged, unlabelled]:
        call.fail_step("charge", may_have_acted=True)
        call.fail()
    (box.dir / "resolver.py").write_text(re.findall(r"```python\n(# resolver.py\n.*?)```", GUIDE, re.DOTALL)[0])
    (box.dir / "ledger.txt").write_text("7\n")
    command = f"tee question-$$.json | {sys.executable} resolver.py | tee answer-$$.json"
    for flags in [["--dry-run"], []]:
        box.run("reconcile", "--operation=charge", f"--exec={command}", "--once", f"--endpoint={api.node.url}", *flags)
        verdicts = {}
        for path in box.dir.glob("question-*.json"):
            question = json.loads(path.read_text())
            answer = json.loads(path.with_name(path.name.replace("question", "answer")).read_text())
            verdicts[question["step_of"]["operation"], question["step_of"]["key"]] = answer["verdict"]
            path.unlink()
        expected = {charged.key: "completed", uncharged.key: "no_effect", unlabelled.key: "unknown"}
        assert verdicts == {("checkout", key): verdict for key, verdict in expected.items()}, flags
    assert [call.read("charge")["state"] for call in [charged, unlabelled]] == ["completed", "indeterminate"]

"""`wait_for_all_members` as the manual describes it. tests/recovery/faults tests it with a rolled-back disk."""

import re
import shutil

from deployment import eventually
from kit import start_cluster, token, until
from kit.manual import code_of
from test_doctor import finds

SETTING = code_of("wait-for-all-members")


def test_a_voter_is_lost_and_the_others_restart(box):
    first, second, lost = nodes = start_cluster(box, 3, SETTING)
    box.env.update(SEMEL_ADMIN_ENDPOINT=",".join(node.admin for node in nodes), SEMEL_TOKEN=token("admin"))
    shutil.rmtree(lost.kill().data)
    first.complete("while-one-is-down")

    for node in (first, second):
        node.kill().start()
    until(lambda: re.search(r"waiting for all voters.*missing=.3.", first.log.read_text()))
    advice = "wait_for_all_members = false.*cluster replace"
    finds(box, [f"quorum critical .*{advice}", f"nodes critical node 1 is not ready.*{advice}"])
    lost.start()
    finds(box, [f"quorum critical .*{advice}"])

    for node in (first, second):
        node.kill().start(SEMEL_RAFT_WAIT_FOR_ALL_MEMBERS="false")
    first.wait_ready()
    eventually(lambda: box.run("cluster", "replace", lost.id))
    for node in (first, second):
        node.kill().start().wait_ready()
    assert [node.claim("while-one-is-down")["answer"] for node in nodes] == ["completed"] * 3

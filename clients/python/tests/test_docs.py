"""The examples in docs/reference/python.md run as written, and its Flask route works."""

import os
import subprocess
import sys

from .node import Node
from .test_readme import EXAMPLES

USE = """
orders = []


@site.post("/orders")
def order():
    orders.append(flask.request.json)
    return {"order": len(orders)}


sent = {"json": {"item": "tea"}, "headers": {"idempotency-key": "k"}, "environ_base": {"REMOTE_USER": "bob"}}
assert [site.test_client().post("/orders", **sent).json["order"] for _ in range(2)] == [1, 1]
"""


def test_the_examples(tmp_path, request):
    node = Node()
    request.addfinalizer(node.stop)
    env = {**os.environ, "SEMEL_ENDPOINT": node.endpoint}
    subprocess.run([sys.executable, "-c", "\n".join([*EXAMPLES, USE])], cwd=tmp_path, env=env, check=True)

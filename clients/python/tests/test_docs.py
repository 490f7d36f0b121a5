"""The examples in the README and on the SDK's pages run as written, and their routes and tasks work."""

import os
import re
import subprocess
import sys

from .node import ROOT, Node
from .support import PACKAGE

USE = """
from fastapi.testclient import TestClient

cart = {"id": "cart-9", "item": "tea"}
sent = {"json": cart, "headers": {"idempotency-key": "k", "x-user": "ann"}}
assert [TestClient(app).post("/orders", **sent).json()["order"] for _ in range(2)] == [3, 3]
cancelled = {"idempotency-key": "key-8", "x-user": "ann"}
assert TestClient(app).post("/orders", json=cart, headers=cancelled).status_code == 410
sent["environ_base"] = {"REMOTE_USER": "bob"}
assert [site.test_client().post("/orders", **sent).json["order"] for _ in range(2)] == [4, 4]
assert [order_task.apply([cart]).get()["order"] for _ in range(2)] == [5, 5]
assert handler({"order_id": 1}, None) == handler({"order_id": 1}, None)
"""


def test_the_examples(tmp_path, request):
    node = Node()
    request.addfinalizer(node.stop)
    for pages, use in [
        ([PACKAGE / "README.md", ROOT / "docs/sdks/python.md"], USE),
        ([ROOT / "docs/guides/queues.md"], ""),
    ]:
        text = "".join(page.read_text("utf-8") for page in pages)
        blocks = re.findall(r"^```python\n(.*?)^```", text, re.S | re.M)
        assert blocks, pages
        program = "\n".join([*blocks, use]).replace("http://127.0.0.1:7171", node.endpoint)
        env = {**os.environ, "SEMEL_ENDPOINT": node.endpoint}
        subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=env, check=True)

"""Real processes on loopback for the Python suites. Everything belongs to a `Sandbox`, which stops it at the end.

    def test_a_retry_is_replayed(box):
        ledger = Ledger(box)
        url = start_proxy(box, start_dev(box).url, ledger.url)
        for _ in range(2):
            request(f"{url}/pay", {}, headers={"Idempotency-Key": "k"})
        assert ledger.counts() == {"/pay": 1}

pytest.ini makes the kit importable and provides the `box` fixture. Other programs put tests/ on their path.
"""

from .advice import with_own_words
from .nodes import PROXY_FLAGS, Node, form, leader_of, start_cluster, start_dev, start_proxy, token, write_tokens
from .relay import Relay
from .sandbox import ROOT, SEMEL, Process, Sandbox, need, need_tools
from .services import S3_SECRET, s3_variables, start_postgres, start_redis, start_s3
from .waiting import WAIT_S, until
from .web import Ledger, request, start_mock

__all__ = [
    "PROXY_FLAGS", "ROOT", "S3_SECRET", "SEMEL", "WAIT_S", "Ledger", "Node", "Process", "Relay", "Sandbox", "form",
    "leader_of", "need", "need_tools", "request", "s3_variables", "start_cluster", "start_dev", "start_mock",
    "start_postgres", "start_proxy", "start_redis", "start_s3", "token", "until", "with_own_words",
    "write_tokens",
]  # fmt: skip

"""One Semel node and one of each upstream for the whole run, and one proxy for each configuration."""

import functools
import os
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from kit import WAIT_S, Sandbox, need_tools, start_dev, start_proxy, until
from upstream import HERE, Upstream

# npm may need the proxy settings that `servers` removes.
ENVIRONMENT = dict(os.environ)


@pytest.fixture(scope="session")
def servers(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch, Sandbox(tmp_path_factory.mktemp("interop")) as servers:
        # The developer's own settings must not point a client at anything but these servers.
        for name in list(os.environ):
            if name.startswith(("SEMEL_", "OPENAI_", "STRIPE_")) or name.lower().endswith("_proxy"):
                patch.delenv(name)
        # Debian installs nginx there.
        patch.setenv("PATH", os.environ["PATH"] + ":/usr/sbin")
        servers.env = dict(os.environ)
        yield servers


@pytest.fixture(scope="session")
def store(servers):
    return start_dev(servers).url


@pytest.fixture(scope="session")
def proxy(servers, store):
    """A function that returns the URL of a proxy. `settings` continues the `[proxy]` table."""
    return functools.cache(functools.partial(start_proxy, servers, store))


@pytest.fixture(scope="session")
def gunicorn_url(servers):
    port = servers.port()
    flags = [f"--bind=127.0.0.1:{port}", f"--pythonpath={HERE}", "--threads=8", "--timeout=0", "--no-control-socket"]
    # The default keep-alive is only a second longer than the proxy's, which is too close for an overloaded machine.
    return servers.serve(port, sys.executable, "-m", "gunicorn", *flags, "--keep-alive=3600", "gunicorn_app:app")


@pytest.fixture(scope="session")
def node_url(servers):
    need_tools("node")
    port = servers.port()
    return servers.serve(port, "node", HERE / "node_server.mjs", port)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if "node_packages" in item.fixturenames:
            item.add_marker("slow")


@pytest.fixture(scope="session")
def node_packages():
    """Installs the packages of package-lock.json, unless they are there. That makes a test slow."""
    need_tools("node", "npm")
    wanted, installed = (HERE / "package-lock.json").read_bytes(), HERE / "node_modules/.installed"
    if not installed.exists() or installed.read_bytes() != wanted:
        subprocess.run(["npm", "ci", "--ignore-scripts", "--prefer-offline"], cwd=HERE, env=ENVIRONMENT, check=True)
        installed.write_bytes(wanted)


def scripted(url):
    upstream = Upstream(url)
    upstream.script()
    yield upstream
    upstream.proceed()


@pytest.fixture
def gunicorn(gunicorn_url):
    yield from scripted(gunicorn_url)


@pytest.fixture
def node(node_url):
    yield from scripted(node_url)


@pytest.fixture(params=["gunicorn", "node"])
def upstream(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def key():
    return str(uuid.uuid4())


@pytest.fixture(scope="session")
def background():
    with ThreadPoolExecutor() as pool:
        yield pool.submit


@pytest.fixture
def resolve_no_effect(store, key):
    """A function that tries to free the test's indeterminate key, and returns the error code if that is refused."""

    def call(verb, **body):
        return requests.post(f"{store}/v1/{verb}", json=body, timeout=WAIT_S).json()

    def resolve(operation, key=key):
        record = {"operation": operation, "key": key}
        until(lambda: call("get", record=record).get("state") == "indeterminate", "the key to be indeterminate")
        version = call("get", record=record)["version"]
        verdict = {"verdict": "no_effect", "evidence": "not found", "actor": "test"}
        return call("resolve", record=record, version=version, **verdict).get("code")

    return resolve


class Responses(list):
    """A response hook for an SDK's HTTP client. It lets the upstream proceed once a retry has met the first attempt."""

    def __init__(self, upstream):
        self._upstream = upstream

    def record(self, response, **_):
        self.append(response)
        if response.status_code == 409:
            self._upstream.proceed()
        if int(response.headers.get("Retry-After", 0)) >= 30 and response.headers.get("X-Should-Retry") != "false":
            pytest.fail(f"the SDK was told to wait for {response.headers['Retry-After']} s")

    @property
    def statuses(self):
        return [response.status_code for response in self]


@pytest.fixture
def responses(gunicorn):
    return Responses(gunicorn)

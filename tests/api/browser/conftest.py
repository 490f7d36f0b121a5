"""A real browser for the console's tests.

def test_a_held_key_is_listed(box, visit):
    node = start_dev(box)
    shop = visit("shop", node.url, node.admin)
    shop.suspend("order-1")
    shop.open("queue")
    assert shop.texts() == ["order-1"]
"""

import pytest
from console import Browser, ask, until
from kit import Sandbox, need_tools
from records import Tenant


@pytest.fixture(scope="session")
def chromium(tmp_path_factory):
    need_tools("chromium", "chromedriver")
    with Sandbox(tmp_path_factory.mktemp("chromium")) as box:
        port = box.port()
        browser = Browser(box.serve(port, "chromedriver", f"--port={port}"))
        box.callback(browser.end)
        yield browser


@pytest.fixture
def browser(chromium):
    """One Chromium serves all tests, because it is slow to start. Each test begins signed out."""
    yield chromium
    chromium.go("about:blank")
    chromium.devtools("Network.clearBrowserCookies")
    chromium.devtools("Emulation.clearDeviceMetricsOverride")
    chromium.devtools("Emulation.setScriptExecutionDisabled", value=False)


@pytest.fixture
def visit(browser):
    """Returns a tenant of a node, given its name, the clients' URL and the operators' URL."""
    return lambda name, node, console: Tenant(name, node, console, browser, ask, until)

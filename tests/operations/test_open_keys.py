"""What `POST /v1/open-keys` tells each kind of credential."""

from kit import Node, form, start_dev, write_tokens

UNKNOWN = "sml_" + "a" * 40


def start(box, config=""):
    write_tokens(box, "acme", "globex")
    [node] = form([Node(box, config=config).start()])
    return node


def open_and_completed(node, tenant):
    """The downstream keys of two new records."""
    running, done = (node.claim(key, tenant, lease_ms=600_000) for key in ("running", "done"))
    node.call("complete", "done", tenant, fence=done["fence"], outcome={"status": 200})
    return [running["downstream_key"], done["downstream_key"]]


def kept(node, tenant, keys):
    return node.api("open-keys", {"downstream_keys": keys}, tenant)["open"]


def test_beside_another_tenant_only_a_cluster_token_can_clean_up(box):
    node = start(box)
    ours = open_and_completed(node, "acme")
    assert kept(node, "acme", [*ours, UNKNOWN]) == ours[:1]

    theirs = open_and_completed(node, "globex")
    keys = [*ours, *theirs, UNKNOWN]
    assert kept(node, "acme", keys) == kept(node, "globex", keys) == keys
    assert node.log.read_text().count("receipts.tenants_with_own_table") == 1
    assert kept(node, "admin", keys) == [ours[0], theirs[0]]


def test_a_tenant_with_its_own_table_cleans_up_and_learns_nothing_about_others(box):
    node = start(box, 'receipts.tenants_with_own_table = ["acme"]')
    ours, theirs = open_and_completed(node, "acme"), open_and_completed(node, "globex")
    keys = [*ours, *theirs, UNKNOWN]
    assert kept(node, "acme", keys) == ours[:1]
    assert kept(node, "globex", keys) == keys


def test_without_authentication_every_tenant_is_searched(box):
    node = start_dev(box)
    records = [{"tenant": tenant, "operation": "pay", "key": "k"} for tenant in ("acme", "globex")]
    keys = [node.api("claim", {"record": one, "request": 1, "lease_ms": 600_000})["downstream_key"] for one in records]
    assert kept(node, "", [*keys, UNKNOWN]) == keys

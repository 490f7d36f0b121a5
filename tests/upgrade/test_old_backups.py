"""Today's binary restores the backup of a release."""

from kit import start_dev


def test_ending_the_quarantine_at_once_keeps_the_wait_for_lost_owners(box, release):
    node = start_dev(box, binary=release.binary)
    node.call("suspend", "order", fence=node.claim("order")["fence"])
    box.run("backup", "--out=backup", f"--admin-endpoint=http://{node.admin}", binary=release.binary)
    node.kill()
    box.run("restore", "backup", "--data-dir=restored")

    node = start_dev(box, name="restored")
    box.run("cluster", "end-quarantine", f"--admin-endpoint=http://{node.admin}")

    version = node.call("get", "order")["version"]
    answer = node.call("resolve", "order", version=version, verdict="no_effect", evidence="not at the provider")
    assert answer.get("code") == "owner_may_act", answer

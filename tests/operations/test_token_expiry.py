"""Tokens expire on every node, even if nothing is written to the log."""

from deployment import eventually

# Any log entry tells a follower the time, and periodic ones can come after a minute.
IDLE_S = 30


def test_the_admin_port_of_an_idle_follower_rejects_an_expired_token(box):
    nodes = box.cluster(3)
    nodes.pop(box.json("cluster", "status")["leader_id"] - 1)
    box.run("token", "create", "--permission=cluster", "--ttl=3s", "--out=short")
    box.run("token", "create", "--permission=cluster", "--ttl=1h", "--out=long")
    status = ["cluster", "status", f"--admin-endpoint={nodes[0].admin}"]
    # A follower that knows the second token knows the first one too.
    eventually(lambda: box.run(*status, "--token=@long"))
    eventually(lambda: "unauthenticated" in box.run(*status, "--token=@short", status=1).stderr, wait_s=IDLE_S)
    box.run(*status, "--token=@long")

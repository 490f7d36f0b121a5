"""The built shop (SHOP_BIN) with a real node and PostgreSQL."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import psycopg
from kit import ROOT, request, start_dev, start_postgres, until

PAUSE_AT_COMMIT = """
CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pause();
SELECT pg_advisory_lock(1)"""


def test_a_kill_during_the_commit_leaves_one_order_one_charge_and_one_mail(box):
    database, address, mails = start_postgres(box), box.address(), box.dir / "mail.txt"
    env = {"DATABASE_URL": database, "SEMEL_ENDPOINT": start_dev(box).url, "LISTEN": address, "MAIL_FILE": str(mails)}
    box.serve(port := box.port(), sys.executable, ROOT / "examples/apps/provider.py", port)
    env["PROVIDER_URL"] = f"http://127.0.0.1:{port}"
    db = box.enter_context(psycopg.connect(database, autocommit=True))

    def login(name):
        return until(lambda: request(f"{address}/login", {"name": name, "password": "secret"})).text

    def post(token, item="tea", card="visa"):
        headers = {"authorization": f"Bearer {token}", "idempotency-key": "k", "accept-encoding": "gzip"}
        return request(f"{address}/api/orders", {"item": item, "card": card}, headers=headers)

    def count(rows):
        return db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]

    server, token = box.spawn("shop", os.environ["SHOP_BIN"], env=env), login("a")
    db.execute(PAUSE_AT_COMMIT)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(post, token)
        until(lambda: count("pg_locks WHERE NOT granted"), "the commit")
        server.kill()
        server.wait()
    db.execute("SELECT pg_advisory_unlock(1)")
    until(lambda: count("orders"), "the order")

    box.spawn("shop", os.environ["SHOP_BIN"], env=env)
    until(mails.exists, "the worker")
    token = login("a")
    until(lambda: post(token).status == 201, "the retry")
    assert (post(token, "coffee").status, count("orders")) == (422, 1)
    assert (post(login("b")).status, count("orders")) == (201, 2)
    assert post(token).headers["content-encoding"] == "gzip"
    assert [post(login("c"), card="declined").status for _ in range(2)] == [422, 422]
    assert (count("orders"), count("orders WHERE cancelled")) == (3, 1)
    assert int(request(f"127.0.0.1:{port}/charges").text) == 2
    assert mails.read_text().splitlines() == ["order 1 is confirmed", "order 2 is confirmed"]
    db.execute("DELETE FROM sessions")
    assert post(token).status == 401

"""One checkout under each real host, through replaced workers, a kill, SIGTERM and SIGINT."""

import re
from concurrent.futures import ThreadPoolExecutor
from signal import SIGINT, SIGTERM

import pytest
from hosted_shop import kill_group
from kit import ROOT, request, until
from kit.manual import marked

MAILS = 30
GUNICORN = "gunicorn --no-control-socket --bind 127.0.0.1:{port} --workers 2"
UWSGI = "uwsgi --http-socket 127.0.0.1:{port} --module shop --need-app --processes 2"
UWSGI_THREADS = f"{UWSGI} --master --enable-threads --die-on-term"
REPLACING = "--max-requests 5 --min-worker-lifetime 1"
UVICORN = "uvicorn --port {port} --workers 2 --timeout-worker-healthcheck 60 --factory"
CELERY = "celery -A tasks worker --concurrency 2 --max-tasks-per-child 5 --without-mingle --without-gossip"
#: The last word of a name says where the worker is started.
HOSTS = {
    **{
        f"gunicorn-{kind}{preload[1:]}-{place}": f"{GUNICORN} --max-requests 5 {preload} {flags}"
        for kind, flags in {"sync": "shop", "threads": "--threads 4 shop", "gevent": "-k gevent patched_shop"}.items()
        for preload in ("", "--preload")
        for place in ("hook", "import")
    },
    "gunicorn-gevent-patched-late-import": f"{GUNICORN} -k gevent --preload --env NO_ORM=1 shop",
    "gunicorn-config-import": f"{GUNICORN} --config python:shop shop",
    "gunicorn-embedded-import": f"{GUNICORN.replace('gunicorn', 'python3 -m embedded')} shop",
    "gunicorn-uvicorn-preload-import": f"{GUNICORN} -k uvicorn.workers.UvicornWorker --preload asgi:blocking()",
    "uwsgi-hook": f"{UWSGI} {REPLACING} --ini uwsgi.ini",
    "uwsgi-import": f"{UWSGI_THREADS} {REPLACING}",
    "uwsgi-lazy-import": f"{UWSGI_THREADS} --lazy-apps",
    "uvicorn-hook": f"{UVICORN} asgi:blocking",
    "uvicorn-import": f"{UVICORN} asgi:blocking",
    "uvicorn-async-hook": f"{UVICORN} asgi:asynchronous",
    "uvicorn-django-hook": f"{UVICORN} django_site:create",
    "celery-hook": f"{CELERY} --include celery_hooks",
    "celery-import": CELERY,
    "celery-solo-import": f"{CELERY} --pool solo",
    **{
        f"multiprocessing-{kind}-{method}-import": f"python3 -m pools {{port}} {kind} {method}"
        for kind in ("Pool", "Executor")
        for method in ("fork", "spawn", "forkserver")
    },
}
RUNS = [
    pytest.param("gunicorn-sync-preload-import", 0, [SIGINT], id="sample"),
    *(pytest.param(host, 12, [SIGTERM, SIGINT], id=host, marks=pytest.mark.slow) for host in HOSTS),
]


@pytest.mark.parametrize(("host", "orders", "signals"), RUNS)
def test_every_checkout_finishes_once_and_in_the_right_process(shop, host, orders, signals):
    def check():
        pids = shop.check()
        if re.match("multiprocessing|celery-solo", host):
            assert pids <= shop.first_pids, "a pool's child has run a call"
        else:
            assert not pids & shop.first_pids, "a master has run a call"

    shop.start_worker_from(host.rpartition("-")[2])
    process = shop.start(HOSTS[host])
    shop.order("stuck")
    kill_group(process)
    shop.wait_until_due()  # A master that imports the shop finds this call before it forks.
    process = shop.start(HOSTS[host])
    check()

    for number in range(orders):
        customer = f"{'flaky' if number % 2 else 'plain'}{number}"
        if response := shop.order(customer):
            assert response.result() in (customer, "pending")
    check()

    for number in signals:
        has_caller = number == SIGTERM and re.match("gunicorn|uvicorn", host)
        interrupt_mails(shop, process, number, [f"flaky-{number.name}", *(["caller"] if has_caller else [])])
        process = shop.start(HOSTS[host])
        check()


def interrupt_mails(shop, process, number, customers):
    shop.provider.is_fast.clear()
    responses = []
    for customer in customers:
        responses.append(shop.order(customer, MAILS))
        until(lambda customer=customer: shop.mails(customer), "the first mail")
    working = set(shop.provider.pids)
    shop.stop(process, number)
    is_gunicorn = "--no-control-socket" in process.args
    for customer in customers:
        # A gunicorn worker that is still booting misses the signal. It then takes the call, and finishes it.
        is_taken_over = is_gunicorn and shop.provider.senders[customer] - working
        assert len(shop.mails(customer)) < MAILS or is_taken_over, "a call was not handed over"
    assert all(response.result() == "pending" for response in responses if response)
    shop.provider.is_fast.set()


@pytest.mark.slow
@pytest.mark.parametrize("number", [SIGTERM, SIGINT])
def test_a_worker_in_a_process_of_its_own(shop, number):
    shop.start_worker_from("hook")
    (shop.box.dir / "gunicorn.conf.py").unlink()
    shop.start(f"{GUNICORN} shop")
    interrupt_mails(shop, shop.start("python3 worker.py"), number, ["flaky"])
    assert shop.start("python3 worker.py").pid in shop.check()


@pytest.mark.slow
def test_an_idle_celery_child_takes_no_call_while_it_exits(shop):
    shop.start_worker_from("import")
    interrupt_mails(shop, shop.start(f"{CELERY} --include lingering"), SIGTERM, ["flaky"])
    assert len(shop.provider.senders["flaky"]) == 1
    shop.start(CELERY)
    shop.check()


@pytest.mark.slow
@pytest.mark.parametrize("leaves_a_connection", [False, True])
def test_the_start_page_on_postgresql_with_preload(shop, box, leaves_a_connection):
    [program] = (block.text for block in marked("checkout", ROOT / "clients/python/README.md") if block.file)
    program = program.replace("sqlite:///shop.db", "postgresql+psycopg://")
    program = program.replace("8025", str(box.port()))
    box.file("page.py", program + "engine.connect().close()\n" * leaves_a_connection)
    shop.db.execute("CREATE TABLE orders (id serial, customer text, item text, cancelled boolean)")
    box.env["PROVIDER_URL"] = provider = box.serve(
        port := box.port(), "python3", ROOT / "examples/apps/provider.py", port
    )
    shop.start(f"{GUNICORN} --workers 4 -k uvicorn.workers.UvicornWorker --preload page:app")

    def order(key):
        cart, headers = {"item": "tea", "card": "visa"}, {"Idempotency-Key": f"order-{key}"}
        return request(f"127.0.0.1:{shop.port}/checkout", cart, "a", headers=headers).json().get("order")

    until(lambda: (box.dir / "host.log").read_text().count("startup complete") == 4, "all workers")
    with ThreadPoolExecutor(8) as callers:
        assert set(callers.map(order, range(24))) == set(range(1, 25))
    assert shop.db.execute("SELECT count(*) FROM orders").fetchone() == (24,)
    assert request(f"{provider}/charges").json() == 24

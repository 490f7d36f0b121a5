"""A program with only durable functions loads no middleware, and the modules work in any import order."""

import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import pytest
import semel

START_PAGE = Path(__file__).parents[1] / "README.md"

BEFORE = """
import inspect, sys
import fastapi.testclient, sqlalchemy.orm

def functions():
    libraries = ("fastapi", "starlette", "sqlalchemy", "http")
    modules = [one for name, one in sys.modules.items() if name.split(".")[0] in libraries]
    classes = [one for module in modules for one in vars(module).values() if isinstance(one, type)]
    members = ((owner, *member) for owner in (*modules, *classes) for member in vars(owner).items())
    return {(owner, name): value for owner, name, value in members if inspect.isfunction(value)}

before = functions()
"""
AFTER = """
def pay(order, card, key):
    if card == "declined":
        raise semel.Declined("card_declined")
    return {"visa": "ch_1"}[card]

def post(key, card, path="/checkout"):
    headers = {"authorization": "Bearer a", "idempotency-key": key}
    return fastapi.testclient.TestClient(app).post(path, json={"item": "tea", "card": card}, headers=headers)

calls = [("1", "visa"), ("1", "visa"), ("1", "other"), ("2", "declined"), ("3", "fails"), ("", "visa")]
assert [post(*call).status_code for call in calls] == [200, 200, 422, 422, 503, 400]
assert "semel._http.engine" not in sys.modules
after = functions()
assert not (patched := [name for name in before if after.get(name) is not before[name]]), patched

@app.post("/late")
@semel.fastapi.idempotent(principal="shared", release=[401])
def late():
    return os.urandom(8).hex()

first, again = (post("4", "visa", "/late") for _ in range(2))
assert (first.status_code, first.text) == (200, again.text)
"""


def run(program, directory=None):
    path = f"import sys; sys.path.insert(0, {str(Path(semel.__file__).parents[1])!r})\n"
    subprocess.run([sys.executable, "-c", path + program], cwd=directory, check=True, timeout=120)


def test_the_start_page_patches_nothing_and_loads_no_middleware(client, tmp_path):
    shop = re.search(r"<!-- test: checkout shop.py -->\n```python\n(.*?)```", START_PAGE.read_text(), re.DOTALL)[1]
    run(BEFORE + shop + AFTER, tmp_path)


def test_a_new_process_restores_classes_that_load_lazily(client):
    import stripe

    objects = [kind.construct_from({"id": "x"}, None) for kind in (stripe.PaymentIntent, stripe.checkout.Session)]
    client.run("order", "k", lambda _: objects, request=1)
    run("import semel, stripe; assert all(o.id for o in semel.Client().run('order', 'k', print, request=1).value)")


@pytest.mark.slow
def test_any_public_module_can_be_imported_first():
    for module in pkgutil.iter_modules(semel.__path__):
        if not module.name.startswith("_"):
            run(f"from django.conf import settings; settings.configure(); import semel.{module.name}")


def test_django_gets_the_receipts_table_by_a_migration(client, tmp_path):
    program = """
import django, semel
from django.conf import settings
from django.core.management import call_command
from semel.receipts import Django, Receipts

databases = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": name} for name in ("default", "shop")}
settings.configure(DATABASES=databases, INSTALLED_APPS=["semel.receipts"])
django.setup()
for name in databases:
    call_command("migrate", database=name)
    assert Receipts(semel.Client(), Django(name)).run(name, "k", lambda *_: 7, request=1).value == 7
call_command("makemigrations", check=True)
call_command("migrate", "semel_receipts", "zero")
call_command("migrate")
with django.db.connection.cursor() as cursor:
    assert cursor.execute("SELECT count(*) FROM semel_receipts").fetchone() == (1,)
"""
    run(program, tmp_path)


DATABASE = """
from sqlalchemy import create_engine, orm, text
session = orm.Session(create_engine("sqlite://"))
session.execute(text("CREATE TABLE orders (id integer)"))
insert = text("INSERT INTO orders VALUES (1)")
"""


@pytest.mark.parametrize("place", ["module", "handler"])
def test_an_orm_that_the_handler_imports_is_watched(client, tmp_path, place):
    (tmp_path / "db.py").write_text(DATABASE)
    program = f"""
import semel
{"lazy import db" * (place == "module")}

def handler(_):
    {"import db" * (place == "handler")}
    db.session.execute(db.insert)

assert "sqlalchemy" not in sys.modules
semel.Client().run("order", "k", handler, request=1)
sys.modules["db"].session.rollback()
assert "semel" not in type(sys.modules["sqlalchemy"].__loader__).__module__
"""
    run(program, tmp_path)
    assert client.status("order", "k").state == "indeterminate"


def test_a_new_process_restores_a_class_that_is_imported_lazily_and_imports_no_other(client, tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text("lazy from .models import Order")
    (tmp_path / "shop/models.py").write_text("import dataclasses\n@dataclasses.dataclass\nclass Order: id: int")
    (tmp_path / "service.py").write_text("from shop.models import Order")
    call = "import semel; value = semel.Client().run('order', 'k', lambda _: Order(7), request=1).value"
    for module in ("shop.models", "shop.models", "shop", "service"):
        run(f"lazy from {module} import Order\n{call}; assert value == Order(7)", tmp_path)
    run(f"{call}; assert value == {{'id': 7}} and 'shop' not in sys.modules", tmp_path)


@pytest.mark.parametrize("future", ["", "from __future__ import annotations"])
def test_a_durable_function_may_name_a_class_that_is_imported_lazily(client, tmp_path, future):
    (tmp_path / "models.py").write_text("import dataclasses\n@dataclasses.dataclass\nclass Order: id: int")
    (tmp_path / "shop.py").write_text(f"""{future}
import semel
lazy from models import Order

@semel.Client().durable("order")
def order(steps) -> list[Order]:
    return [Order(7)]
""")
    for _ in range(2):
        run("import shop; assert shop.order(key='k', principal='ann')[0].id == 7", tmp_path)

"""The checkout as a DBOS workflow, with a datasource transaction and two steps."""

import shop
from dbos import DBOS, AsyncSQLAlchemyDatasource, SetWorkflowID, SQLAlchemyDatasource
from fastapi import FastAPI
from shop import Cart, FromHeader, Purchase
from sqlalchemy import text

INSERT = text(shop.INSERT % ":cart")
# The other variants neither test a connection before they use it, nor have DBOS's default of SERIALIZABLE.
ENGINE = {"pool_size": shop.POOL_SIZE, "pool_pre_ping": False}

app = FastAPI()
DBOS(
    config={
        "name": "shop",
        "system_database_url": shop.POSTGRES_URL,
        "db_engine_kwargs": dict(ENGINE),
        "enable_otlp": False,
        "log_level": "WARNING",
    }
)


def set_up() -> None:
    source = SQLAlchemyDatasource.create(shop.POSTGRES_URL, engine_kwargs=ENGINE)
    post = DBOS.step()(shop.post)

    @source.transaction(isolation_level="READ COMMITTED")
    def insert(cart: str) -> int:
        return int(source.sql_session().execute(INSERT, {"cart": cart}).scalar_one())

    @DBOS.workflow()
    def checkout(cart: str) -> Purchase:
        key, order = str(DBOS.workflow_id), insert(cart)
        charge = post("/charges", cart, key, shop.webhook_url(key))
        if shop.WAITS:
            DBOS.recv(timeout_seconds=shop.WAIT_S)
        return {"order": order, "charge": charge, "mail": post("/mails", cart)}

    @app.post("/webhook/{key}")
    def webhook(key: str) -> None:
        DBOS.send(key, "paid")

    @app.post("/checkout", response_model=None)
    def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        with SetWorkflowID(idempotency_key):
            return checkout(cart.id)

    DBOS.launch()


async def set_up_async() -> None:
    source = await AsyncSQLAlchemyDatasource.create(shop.POSTGRES_URL, engine_kwargs=ENGINE)
    post = DBOS.step()(shop.post_async)

    @source.transaction(isolation_level="READ COMMITTED")
    async def insert(cart: str) -> int:
        return int((await source.sql_session().execute(INSERT, {"cart": cart})).scalar_one())

    @DBOS.workflow()
    async def checkout(cart: str) -> Purchase:
        key, order = str(DBOS.workflow_id), await insert(cart)
        charge = await post("/charges", cart, key, shop.webhook_url(key))
        if shop.WAITS:
            await DBOS.recv_async(timeout_seconds=shop.WAIT_S)
        return {"order": order, "charge": charge, "mail": await post("/mails", cart)}

    @app.post("/webhook/{key}")
    async def webhook(key: str) -> None:
        await DBOS.send_async(key, "paid")

    @app.post("/checkout", response_model=None)
    async def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        with SetWorkflowID(idempotency_key):
            return await checkout(cart.id)

    DBOS.launch()


shop.serve({shop.PORT: app}, set_up, set_up_async)

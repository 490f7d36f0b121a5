"""What the two FastAPI applications of benches/routes/run have in common."""

import hashlib
import os
import threading
from datetime import timedelta
from typing import Annotated

import uvicorn
from fastapi import FastAPI, Header, HTTPException
from pydantic import BaseModel
from starlette.types import Receive, Scope, Send

POOL_CONNECTIONS = 32
RESEND_WINDOW = timedelta(hours=23)
SESSIONS = {"Bearer a": "user-a"}

INSERT_KEY = "INSERT INTO idempotency_keys (principal, key, fingerprint) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING"
STORE_RESPONSE = "UPDATE idempotency_keys SET status = 200, body = $1 WHERE principal = $2 AND key = $3"
READ_RESPONSE = (
    "SELECT body FROM idempotency_keys WHERE principal = $1 AND key = $2 AND fingerprint = $3 AND status = 200"
)

FromHeader = Annotated[str, Header()]

effects = 0
effects_lock = threading.Lock()


class Cart(BaseModel):
    item: str

    def fingerprint(self) -> bytes:
        return hashlib.sha256(self.model_dump_json().encode()).digest()


Purchase = dict[str, object]


def current_user(authorization: FromHeader = "") -> str:
    if authorization not in SESSIONS:
        raise HTTPException(401)
    return SESSIONS[authorization]


def effect() -> int:
    global effects
    with effects_lock:
        effects += 1
        return effects


def checkout(cart: Cart) -> Purchase:
    return {"item": cart.item, "order": effect(), "charge": effect(), "mail": effect()}


def serve(without_semel: FastAPI, with_semel: FastAPI) -> None:
    """Serves two applications on one port, so that the routes without Semel don't pay for its middleware."""
    without_semel.get("/effects")(lambda: effects)

    async def dispatch(scope: Scope, receive: Receive, send: Send) -> None:
        await (with_semel if scope.get("path") in ("/claim", "/steps") else without_semel)(scope, receive, send)

    uvicorn.run(dispatch, port=int(os.environ["PORT"]), access_log=False)

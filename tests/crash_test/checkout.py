"""A FastAPI application with a receipt, as the manual builds one."""

import semel
from fastapi import Depends, FastAPI, Header, HTTPException, Request
from semel.fastapi import idempotent, install
from shop import insert_order, receipts_of

app, client = FastAPI(), semel.Client()
install(app, client)
receipts = receipts_of(client)


def current_user(authorization: str = Header("")):
    if not authorization.endswith(".signature"):
        raise HTTPException(401)
    return authorization.split(".")[0]


@app.post("/orders", status_code=201)
@idempotent(principal=Depends(current_user), on_failure="receipt")
def place(order: dict, request: Request):
    return receipts.commit(request, insert_order).value

"""A FastAPI shop whose HTML form calls a durable function. The form's `card` says how the charge ends."""

from pathlib import Path
from urllib.parse import parse_qsl
from uuid import uuid4

import semel
import semel.fastapi
from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse

app, client = FastAPI(), semel.AsyncClient(deadline_s=5)
semel.fastapi.install(app, client)


@client.durable("checkout")
async def checkout(steps: semel.Steps, card: str) -> str:
    def authorize() -> None:
        if card == "slow" and not Path("authorized").exists():
            raise semel.Later(0.1)

    def charge() -> str:
        if card == "timeout":
            raise TimeoutError
        if card not in ("good", "slow"):
            raise semel.Declined(f"We can't take the card {card}.")
        return f"Paid with {uuid4()}"

    await steps.retry("authorize", authorize)
    return await steps.once("charge", charge)


@app.get("/", response_class=HTMLResponse)
def show_form() -> str:
    return f"<form method=post><input type=hidden name=key value={uuid4()}><input name=card><button>Pay</button></form>"


@app.post("/", response_class=HTMLResponse)
async def pay(request: Request) -> str:
    form = dict(parse_qsl((await request.body()).decode()))
    return f"<h2>{await checkout(form['card'], key=form.get('key', ''), principal='ann')}</h2>"

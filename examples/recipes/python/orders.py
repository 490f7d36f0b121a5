"""The durable functions that the recipes call. They know nothing of Django or Redis."""

import os
from datetime import timedelta

import requests
import semel

client = semel.Client()


def pay(item: str, card: str, key: str) -> str:
    url, body = os.environ.get("PROVIDER_URL", "http://127.0.0.1:8090"), {"item": item, "card": card}
    response = requests.post(f"{url}/charges", json=body, headers={"Idempotency-Key": key}, timeout=10)
    if response.status_code == 402:
        raise semel.Declined("card_declined")
    response.raise_for_status()
    return str(response.json()["id"])


def send_mail(user: str, text: str) -> None:
    with open("mails.txt", "a") as mails:
        mails.write(f"{user}: {text}\n")


@client.durable("checkout")
def checkout(steps: semel.Steps, user: str, item: str, card: str) -> str:
    charge: str = steps.resend("charge", lambda key: pay(item, card, key), within=timedelta(hours=23))
    steps.once("mail", lambda: send_mail(user, f"thank you for ordering {item}"), optional=True)
    return charge


@client.durable("parcel shipped")
def parcel_shipped(steps: semel.Steps, user: str, parcel: str) -> None:
    steps.once("mail", lambda: send_mail(user, f"{parcel} is on its way"))

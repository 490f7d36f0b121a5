"""A checkout in three steps: the order, the charge and the mail."""

import os
from datetime import timedelta
from typing import Any

import requests
import semel
from django.core.mail import send_mail
from django.db.models import F
from rest_framework.serializers import ModelSerializer
from semel.receipts import Django, Receipts

from .errors import SoldOut
from .models import Order, Product

client = semel.Client()
receipts = Receipts(client, Django())


class OrderSerializer(ModelSerializer):
    class Meta:
        model = Order
        fields = ["id", "customer", "product", "note"]
        read_only_fields = ["customer"]


def insert_order(customer_id: int, data: Any) -> Any:
    serializer = OrderSerializer(data=data)
    serializer.is_valid(raise_exception=True)
    order = serializer.save(customer_id=customer_id)
    if not Product.objects.filter(pk=order.product_id, stock__gt=0).update(stock=F("stock") - 1):
        raise SoldOut
    return serializer.data


def pay(order_id: int, key: str) -> Any:
    url = os.environ.get("PROVIDER_URL", "http://127.0.0.1:8090")
    response = requests.post(f"{url}/charges", json={"order": order_id}, headers={"Idempotency-Key": key}, timeout=10)
    response.raise_for_status()
    return response.json()["id"]


def confirm(order_id: int) -> None:
    send_mail(f"Order {order_id}", "Thank you.", "shop@example.com", ["customer@example.com"])


def check_out(customer_id: int, data: Any, steps: semel.Steps) -> Any:
    order = steps.transaction("order", receipts, lambda _: insert_order(customer_id, data))
    charge = steps.resend("charge", lambda key: pay(order["id"], key), within=timedelta(hours=23))
    steps.once("mail", lambda: confirm(order["id"]), optional=True)
    return {**order, "charge": charge}


def finish_abandoned(older_than_s: float = 60) -> int:
    """Finishes the checkouts whose customers have not retried."""

    def finish(left: semel.Abandoned, steps: semel.Steps) -> semel.Outcome:
        return semel.Outcome.json(201, check_out(int(left.principal or ""), left.json(), steps))

    return client.finish("POST /orders", finish, older_than_s=older_than_s)

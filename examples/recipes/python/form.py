"""A Django form with CSRF protection, a password field and a redirect."""

import logging
from uuid import uuid4

import semel
from django import forms
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from orders import checkout

log = logging.getLogger(__name__)


class OrderForm(forms.Form):
    key = forms.UUIDField(widget=forms.HiddenInput, initial=uuid4)
    item = forms.CharField(max_length=50)
    card = forms.CharField(max_length=100)
    password = forms.CharField(widget=forms.PasswordInput, strip=False)


@login_required
def order(request: HttpRequest) -> HttpResponse:
    form, notice, status = OrderForm(request.POST or None), "", 422 if request.POST else 200
    if form.is_valid() and not request.user.check_password(form.cleaned_data["password"]):
        form.add_error("password", "The password is wrong.")
    if form.is_valid():
        user, data = str(request.user.pk), form.cleaned_data
        try:
            return redirect("thanks", checkout(user, data["item"], data["card"], key=str(data["key"]), principal=user))
        except semel.Declined:  # That is final, so another card needs a form with a new key.
            form, notice = OrderForm(initial={"item": data["item"]}), "Your card was declined."
        except semel.Conflict, semel.Expired:
            form, notice = OrderForm(), "You have sent this form before. Check your orders before you order again."
        except semel.SemelError:  # The order may exist, so the form keeps its key.
            log.exception("an order is not confirmed")
            notice = "Your order is not confirmed yet. Send this form again to check; you will pay only once."
            status = 503
    return render(request, "form.html", {"form": form, "notice": notice}, status=status)


@login_required
def thanks(request: HttpRequest, charge: str) -> HttpResponse:
    return HttpResponse(f"Thank you. Your payment is {charge}.", content_type="text/plain")

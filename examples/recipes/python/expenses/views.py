"""An employee submits an expense and follows it, and a manager decides."""

from uuid import UUID, uuid4

import semel
from django import forms
from django.contrib.auth.decorators import login_required, permission_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from orders import client

from .functions import first_verdict, reimburse


class ExpenseForm(forms.Form):
    key = forms.UUIDField(widget=forms.HiddenInput, initial=uuid4)
    cents = forms.IntegerField(min_value=1)


class VerdictForm(forms.Form):
    verdict = forms.ChoiceField(choices=[("approved", "Approve"), ("rejected", "Reject")])


@permission_required("expenses.add_decision", raise_exception=True)
def decide(request: HttpRequest, expense: UUID) -> HttpResponse:
    if not (form := VerdictForm(request.POST or None)).is_valid():
        return render(request, "form.html", {"form": form})
    verdict = first_verdict(str(expense), form.cleaned_data["verdict"])
    client.wake(expense=str(expense))  # After the commit, so that the step finds the row.
    return HttpResponse(f"The expense is {verdict}.")


@login_required
def submit(request: HttpRequest) -> HttpResponse:
    if not (form := ExpenseForm(request.POST or None)).is_valid():
        return render(request, "form.html", {"form": form})
    user, key = str(request.user.pk), str(form.cleaned_data["key"])
    try:
        reimburse.start(user, form.cleaned_data["cents"], key=key, principal=user)
    except semel.SemelError as error:
        return answer(request, error)
    return redirect("status", key)


@login_required
def show_status(request: HttpRequest, key: UUID) -> HttpResponse:
    try:
        verdict = reimburse.result(key=str(key), principal=str(request.user.pk))
    except semel.Declined as error:
        verdict = error.data
    except semel.Pending:
        return HttpResponse("Your expense is in progress.", headers={"Refresh": "5"})
    except semel.SemelError as error:  # Another user's key gets 404.
        return answer(request, error)
    return HttpResponse(f"Your expense is {verdict}.")


def answer(request: HttpRequest, error: semel.SemelError) -> HttpResponse:
    status, headers, body = semel.http_answer(error, request_headers=request.headers)
    return HttpResponse(body, status=status, headers=headers)

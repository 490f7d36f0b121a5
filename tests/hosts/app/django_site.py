"""The checkout as a Django view, behind the manual's ASGI application."""

from django.conf import settings
from django.http import HttpResponse
from django.urls import path
from shop import order

urlpatterns = [path("<customer>/<int:mails>", lambda _, customer, mails: HttpResponse(order(customer, mails)))]


def create():
    settings.ROOT_URLCONF = __name__
    from django_asgi import application

    return application

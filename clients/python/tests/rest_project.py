"""A REST framework project and its tests. Django has one configuration for each process; see test_drf.py."""

import contextlib
import hashlib
import unittest
from unittest import mock

import django
import semel
from django.conf import settings
from semel.receipts import Django, Receipts
from semel.testing import temporary_store

ADAPTER, OUTER = "semel.drf.IdempotencyMiddleware", "semel.django.IdempotencyMiddleware"
GZIP = "django.middleware.gzip.GZipMiddleware"
LOGIN = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=[*LOGIN, ADAPTER],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "rest_framework.authtoken"],
    MIGRATION_MODULES=dict.fromkeys(["auth", "contenttypes", "authtoken"]),
    SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}},
    REST_FRAMEWORK={
        "DEFAULT_AUTHENTICATION_CLASSES": ["rest_framework.authentication.TokenAuthentication"],
        "DEFAULT_PERMISSION_CLASSES": ["rest_framework.permissions.IsAuthenticated"],
    },
)
django.setup()

# ruff: noqa: E402
from django.contrib.auth.models import Group, User
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.management import call_command
from django.db import transaction
from django.http import JsonResponse
from django.test import Client, override_settings
from django.urls import path
from rest_framework import permissions, routers, viewsets
from rest_framework.authtoken.models import Token
from rest_framework.decorators import action, api_view
from rest_framework.request import Request
from rest_framework.response import Response
from semel._middleware import legacy
from semel.drf import idempotent

receipts, faults = Receipts(None, Django()), []


def insert(*_):
    number = Group.objects.count() + 1
    Group.objects.create(pk=number, name=number)
    return {"id": number, "padding": "x" * 300}


def respond(data):
    if faults:
        faults.pop()()
    return Response(data, 201)


def break_the_commit():
    Token.objects.create(user_id=999)  # The constraint is deferred.


class IsMember(permissions.BasePermission):
    def has_object_permission(self, request, view, group):
        return request.user.groups.contains(group)


class Orders(viewsets.GenericViewSet):
    queryset = Group.objects.all()

    def create(self, request):
        return respond({**insert(), "files": [file.read() for file in request.FILES.values()]})

    @action(["post"], detail=False)
    @idempotent(on_failure="receipt")
    def durable(self, request):
        return respond(receipts.commit(request, insert).value)

    @action(["post"], detail=False)
    @idempotent(on_failure="receipt")
    def forgetful(self, request):
        return respond(insert())

    @action(["post"], detail=True, permission_classes=[IsMember])
    def repeat(self, request, pk):
        return respond(insert(self.get_object()))


@idempotent(required=True)
@api_view(["POST"])
def required(request):
    return respond(insert())


class OwnDispatch(viewsets.ViewSet):
    create = None

    def dispatch(self, request):
        return JsonResponse(insert(), status=201)


class OwnRequest(Orders):
    def dispatch(self, request):
        return super().dispatch(request)

    def initialize_request(self, request):
        return Request(request, self.get_parsers(), self.get_authenticators())


def parse_uploads(get_response):
    return lambda request: get_response(request) if request.FILES["file"].size else None


router = routers.SimpleRouter(trailing_slash=False)
router.register("orders", Orders)
router.register("own-dispatch", OwnDispatch, "own-dispatch")
router.register("own-request", OwnRequest, "own-request")
urlpatterns = [*router.urls, path("required", required), path("hidden", lambda request: required(request))]


class Tests(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        call_command("migrate", run_syncdb=True, verbosity=0)
        receipts.create_table()

    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.store = self.stack.enter_context(temporary_store())
        Group.objects.all().delete()
        User.objects.all().delete()
        self.a, self.b = (Token.objects.create(key=name, user=User.objects.create(username=name)).user for name in "ab")
        self.serve(ADAPTER)

    def serve(self, *middleware, **options):
        self.stack.enter_context(override_settings(MIDDLEWARE=[*LOGIN, *middleware], SEMEL=options))
        self.http = Client(raise_request_exception=False)

    def post(self, url="/orders", token="a", key="k", **body):
        """The new order's id, or the status of an error."""
        headers = {"authorization": f"Token {token}", **({"idempotency-key": key} if key else {})}
        self.last = self.http.post(url, headers=headers, **(body or {"content_type": "application/json"}))
        return self.last.json()["id"] if self.last.status_code == 201 else self.last.status_code

    def test_a_replay_is_authenticated_and_survives_a_new_token(self):
        self.assertEqual([self.post(token=name) for name in "aba"], [1, 2, 1])
        Token.objects.filter(key="a").update(key="renewed")
        self.assertEqual((self.post(), self.post(token="renewed")), (401, 1))

    def test_a_replay_needs_the_object_permission(self):
        self.a.groups.add(insert()["id"])
        self.assertEqual([self.post("/orders/1/repeat") for _ in range(2)], [2, 2])
        self.a.groups.clear()
        self.assertEqual(self.post("/orders/1/repeat"), 403)

    def test_the_django_middleware_takes_the_user_that_the_view_authenticates(self):
        self.serve(OUTER, principal=lambda request: request.user.pk)
        self.http.force_login(self.a)
        self.assertEqual((self.post(), self.post(token="b")), (1, 2))
        self.http.cookies.clear()
        self.assertEqual((self.post(), self.post(token="b")), (1, 2))

    def test_keys_of_release_0_2_0_do_not_run_again(self):
        headers = {"authorization": "Token a", "cookie": "", "content-type": "application/json"}
        old, outcome = legacy.Request("POST", "/orders", "", b"", headers), semel.Outcome.json(201, {"id": 7})
        session_user = hashlib.sha256(str(self.a.pk).encode()).hexdigest()
        for key, principal, names in [("token", None, ["authorization", "cookie"]), ("session", session_user, [])]:
            fingerprint = old.fingerprint(b"{}", names, [], 100)
            self.store.client.run(old.operation, key, lambda _: outcome, fingerprint=fingerprint, principal=principal)
        for middleware, options in [(ADAPTER, {}), (OUTER, {"principal": lambda request: request.user.pk})]:
            self.serve(middleware, **options)
            self.assertEqual([self.post(token=name, key="token") for name in "ab"], [7, 422])
        self.http.force_login(self.a)
        self.assertEqual([self.post(token=name, key="session") for name in "ab"], [7, 422])

    def test_no_effect_frees_the_key_and_a_failed_commit_holds_it(self):
        faults.extend([break_the_commit, mock.Mock(side_effect=semel.NoEffect("busy"))])
        self.assertEqual(([self.post() for _ in range(3)], Group.objects.count()), ([500, 500, 409], 0))

    def test_a_receipt_recovers_from_a_rollback_and_from_a_crash(self):
        faults.append(break_the_commit)
        self.assertEqual(self.post("/orders/durable"), 500)
        self.store.crash_after_effect()
        self.assertEqual(([self.post("/orders/durable") for _ in range(2)], Group.objects.count()), ([502, 1], 1))

    def test_a_receipt_that_is_rolled_back_quietly_is_no_success(self):
        faults.append(lambda: transaction.set_rollback(True))
        self.assertEqual(([self.post("/orders/durable") for _ in range(3)], Group.objects.count()), ([502, 1, 1], 1))

    def test_a_view_that_writes_without_its_receipt_does_not_write_again(self):
        self.store.crash_after_effect()
        self.assertEqual(([self.post("/orders/forgetful") for _ in range(2)], Group.objects.count()), ([502, 409], 1))

    def test_create_table_says_how_to_run_in_a_migration(self):
        with transaction.atomic():
            self.assertRaisesRegex(semel.ConfigurationError, "atomic = False", receipts.create_table)

    def test_compression_on_either_side_and_both_middlewares(self):
        for number, stack in enumerate([(GZIP, ADAPTER), (ADAPTER, GZIP), (OUTER, GZIP, ADAPTER)], 1):
            self.serve(*stack)
            headers = {"authorization": "Token a", "idempotency-key": str(number), "accept-encoding": "gzip"}
            first = self.http.post("/orders", content_type="application/json", headers=headers)
            self.assertEqual((first["content-encoding"], self.post(key=str(number))), ("gzip", number))

    def test_an_upload_that_other_middleware_has_parsed(self):
        def upload(content):
            return self.post(data={"note": ["é", "2"], "file": SimpleUploadedFile("a b.txt", content)})

        self.serve(f"{__name__}.parse_uploads", OUTER)
        self.assertEqual((upload(b"x"), self.last.json()["files"], upload(b"x"), upload(b"y")), (1, ["x"], 1, 422))
        self.serve(OUTER)
        self.assertEqual(upload(b"x"), 1)

    def test_views_that_replace_parts_of_the_framework_stay_protected(self):
        self.assertEqual([self.post("/own-dispatch") for _ in range(2)], [1, 1])
        self.assertEqual([self.post("/own-request", token) for token in "aba"], [2, 3, 2])

    def test_options_of_a_view_apply_or_it_does_not_run(self):
        self.assertEqual(
            (self.post("/required", key=None), self.post("/hidden"), self.post("/required")), (400, 500, 1)
        )
        self.assertRaises(semel.ConfigurationError, idempotent(), lambda request: None)
        self.assertRaises(semel.ConfigurationError, idempotent, requird=True)
        self.serve()
        self.assertRaisesRegex(semel.ConfigurationError, "MIDDLEWARE", idempotent)

"""A REST framework project and its tests. Django has one configuration for each process; see test_drf.py."""

import contextlib
import hashlib
import importlib
import json
import subprocess
import time
import types
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from wsgiref.simple_server import make_server

import django
import httpx2
import semel
from django.conf import settings
from semel.receipts import Django, Receipts
from semel.testing import temporary_store

from .node import BINARY, Node, port, until

ADAPTER, OUTER = "semel.drf.IdempotencyMiddleware", "semel.django.IdempotencyMiddleware"
COMMON = "django.middleware.common.CommonMiddleware"
GZIP = "django.middleware.gzip.GZipMiddleware"
CALLERS = {"credential_headers": ["Authorization"], "release": [401]}
LOGIN = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=[*LOGIN, ADAPTER],
    INSTALLED_APPS=[
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "django.contrib.sessions",
        "rest_framework.authtoken",
        "drf_spectacular",
    ],
    MIGRATION_MODULES=dict.fromkeys(["auth", "contenttypes", "sessions", "authtoken"]),
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}},
    REST_FRAMEWORK={
        "DEFAULT_AUTHENTICATION_CLASSES": ["rest_framework.authentication.TokenAuthentication"],
        "DEFAULT_PERMISSION_CLASSES": ["rest_framework.permissions.IsAuthenticated"],
    },
)
django.setup()

# ruff: noqa: E402
from django.contrib import auth
from django.contrib.auth.models import AnonymousUser, Group, User
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.http import HttpResponseRedirect, JsonResponse
from django.test import Client, override_settings
from django.urls import path
from django.utils.functional import SimpleLazyObject
from rest_framework import permissions, routers, serializers, viewsets
from rest_framework.authentication import TokenAuthentication
from rest_framework.authtoken.models import Token
from rest_framework.decorators import action, api_view
from rest_framework.request import Request
from rest_framework.response import Response
from semel._stored import former_requests
from semel.django import exempt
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


@idempotent(**CALLERS)
class OwnDispatch(viewsets.ViewSet):
    create = None

    def dispatch(self, request):
        return JsonResponse(insert(), status=201)


class OwnRequest(Orders):
    def dispatch(self, request):
        return super().dispatch(request)

    def initialize_request(self, request):
        return Request(request, self.get_parsers(), self.get_authenticators())


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model, fields = Group, ["id", "name"]


class Groups(viewsets.ModelViewSet):
    queryset, serializer_class = Group.objects.all(), GroupSerializer


class EagerGroups(Groups):
    def create(self, request):
        self.counted.append(1)
        return super().create(request)


def sign_up(request):
    """Acts, and logs in with a restriction that is kept in the session."""
    form = json.loads(request.body) if request.content_type == "application/json" else request.POST
    user = auth.authenticate(username="a", password=form.get("password", "hunter2"))
    if user:
        insert()
        auth.login(request, user)
        request.session["needs_second_factor"] = True
    return HttpResponseRedirect("/me")


@exempt
def checkout(request):
    return JsonResponse(insert(), status=201)


def log_out(request):
    auth.logout(request)
    return HttpResponseRedirect("/me")


def me(request):
    return JsonResponse([request.user.username, request.session.get("needs_second_factor")], safe=False)


def order(request):
    return JsonResponse(insert(), status=201)


def to_shop(get_response):
    def call(request):
        request.path_info = request.path_info.replace("/laden/", "/shop/")
        return get_response(request)

    return call


def parse_uploads(get_response):
    return lambda request: get_response(request) if request.FILES["file"].size else None


def reroute(get_response):
    def call(request):
        request.path_info = "/me"
        return get_response(request)

    return call


router = routers.SimpleRouter(trailing_slash=False)
router.register("orders", Orders)
router.register("groups", Groups, "groups")
router.register("eager-groups", EagerGroups, "eager-groups")
router.register("own-dispatch", OwnDispatch, "own-dispatch")
router.register("own-request", OwnRequest, "own-request")
urlpatterns = [*router.urls, path("required", required), path("hidden", lambda request: required(request))]
urlpatterns += [path("sign-up", sign_up), path("log-out", log_out), path("me", me), path("checkout", checkout)]
urlpatterns += [path("shop/", order)]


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
        if OUTER in middleware and "principal" not in options:
            options.update(CALLERS)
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

    def test_cancel_finds_the_key_of_a_user_and_of_another_kind_of_caller(self):
        def cancel(key, user):
            return self.store.client.cancel("POST /orders", key, principal=user).state

        self.assertEqual((self.post(), cancel("k", self.a), cancel("k", self.a.pk)), (1, "completed", "completed"))
        self.assertEqual(cancel("late", SimpleLazyObject(lambda: self.a)), "cancelled")
        self.assertEqual([self.post(token=name, key="late") for name in "ab"], [410, 2])
        robot = types.SimpleNamespace(is_authenticated=True, pk=self.b.pk, id=self.b.pk)
        with mock.patch.object(TokenAuthentication, "authenticate", lambda *_: (robot, None)):
            self.assertEqual((self.post(), cancel("k", robot), cancel("k", self.b)), (3, "completed", "cancelled"))
        guest = self.http.post("/own-dispatch", headers={"idempotency-key": "k"})
        found = self.store.client.cancel("POST /own-dispatch", "k", principal=AnonymousUser())
        self.assertEqual((found.state, found.outcome.body), ("completed", guest.content))

    def test_a_principal_function_that_returns_the_user_finds_the_keys_of_the_default(self):
        robot = types.SimpleNamespace(is_authenticated=True, pk=self.a.pk)
        for order, user in enumerate([self.a, robot], start=1):
            with mock.patch.object(TokenAuthentication, "authenticate", return_value=(user, None)):
                for options in {}, {"principal": lambda request: request.user}:
                    self.serve(ADAPTER, **options)
                    self.assertEqual(self.post(), order)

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

    def test_the_django_middleware_claims_nothing_for_an_exempt_view(self):
        self.serve(OUTER, required=True)
        self.assertEqual([self.post("/checkout", key=key) for key in ("k", "k", None)], [1, 2, 3])
        self.assertEqual([self.post(), self.post()], [4, 4])
        self.assertRaisesRegex(semel.ConfigurationError, "as_view", exempt, Orders)
        self.serve(OUTER, f"{__name__}.reroute")
        self.assertEqual(self.post("/checkout"), 500)

    def test_a_caller_that_follows_append_slash_with_its_key_gets_one_order(self):
        for number, stack in enumerate([(COMMON, OUTER), (OUTER, COMMON), (COMMON, OUTER, ADAPTER)], 1):
            self.serve(*stack)
            self.assertEqual((self.post("/shop", key=str(number)), self.last["location"]), (301, "/shop/"))
            self.assertEqual(len(list(self.store.client.records.list(state="completed"))), number - 1)
            self.assertEqual([self.post("/shop/", key=str(number)) for _ in range(2)], [number] * 2)

    def test_a_view_that_only_later_middleware_finds_runs_once(self):
        for number, last in enumerate([(), (ADAPTER,)], 1):
            self.serve(OUTER, f"{__name__}.to_shop", *last)
            self.assertEqual([self.post("/laden/", key=str(number)) for _ in range(2)], [number] * 2)

    def test_a_view_must_say_which_statuses_free_its_key(self):
        refused = self.assertRaisesRegex
        refused(semel.ConfigurationError, "^release", idempotent, credential_headers=["Authorization"])
        self.serve(ADAPTER, release=[401])
        idempotent(credential_headers=["Authorization"])
        refused(semel.ConfigurationError, "^release", idempotent, preset="github-webhook")
        idempotent(preset="github-webhook", release=[400])

    def test_keys_of_release_0_2_0_do_not_run_again(self):
        headers = {"authorization": "Token a", "cookie": "", "content-type": "application/json"}
        old, outcome = former_requests.Request("POST", "/orders", "", b"", headers), semel.Outcome.json(201, {"id": 7})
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

    def test_a_rejected_body_frees_its_key_only_if_a_generic_view_did_nothing_else(self):
        def statuses(url, key, first):
            bodies = (first, json.dumps({"name": key}))
            return [
                self.post(url, key=key, data=body, content_type="application/json") and self.last.status_code
                for body in bodies
            ]

        self.assertEqual([statuses("/groups", "a", "{}"), statuses("/groups", "b", "{")], [[400, 201]] * 2)
        EagerGroups.counted = []
        self.assertEqual((statuses("/eager-groups", "c", "{}"), EagerGroups.counted), ([400, 422], [1]))

    def test_a_rejected_body_also_frees_the_key_of_a_proxy_with_another_principal(self):
        node, server = Node(), make_server("127.0.0.1", 0, lambda *args: get_wsgi_application()(*args))
        self.addCleanup(node.stop)
        self.stack.enter_context(server).timeout = 0.05
        self.stack.enter_context(override_settings(ALLOWED_HOSTS=["127.0.0.1"]))
        address = f"127.0.0.1:{port()}"
        flags = [f"--listen={address}", f"--upstream=http://127.0.0.1:{server.server_port}"]
        flags += ["--credential-headers=Authorization", "--release=401"]
        command = [BINARY, "proxy", *flags, f"--endpoint={node.endpoint}"]
        proxy = self.stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        self.stack.callback(proxy.kill)
        http = self.stack.enter_context(httpx2.Client(transport=httpx2.HTTPTransport(retries=9), timeout=60))

        def status(url, key, body):
            headers = {"authorization": "Token a", "idempotency-key": key}
            with ThreadPoolExecutor() as pool:  # The database in memory belongs to this thread.
                sent = pool.submit(http.post, f"http://{address}{url}", json=body, headers=headers)
                until("the proxy answers", lambda: server.handle_request() or sent.done())
            return sent.result().status_code

        bodies, EagerGroups.counted = [{}, {"name": "tea"}, {"name": "tea"}], []
        self.assertEqual(([status("/groups", "a", one) for one in bodies], Group.objects.count()), ([400, 201, 201], 1))
        self.assertEqual([status("/eager-groups", "b", one) for one in bodies[:2]], [400, 422])

    def test_schemas_list_the_key_header(self):
        from drf_spectacular import generators, openapi
        from rest_framework.schemas import openapi as own

        for module, generator in [(own, own.SchemaGenerator), (openapi, generators.SchemaGenerator)]:
            views = {"/groups": Groups.as_view({"get": "list", "post": "create"}), "/required": required}
            with contextlib.ExitStack() as stack:
                for view in views.values():
                    stack.enter_context(mock.patch.object(view.cls, "schema", module.AutoSchema()))
                stack.enter_context(contextlib.redirect_stderr(None))
                paths = generator(patterns=[path(url[1:], view) for url, view in views.items()]).get_schema(
                    public=True
                )["paths"]
            listed = [
                [(one["name"], one["required"]) for one in paths[url][method].get("parameters", ())]
                for url, method in [("/groups", "get"), ("/groups", "post"), ("/required", "post")]
            ]
            self.assertEqual(listed, [[], [("Idempotency-Key", False)], [("Idempotency-Key", True)]])

    def start_clicking(self, engine="db", stack=(*LOGIN, OUTER), **options):
        self.a.set_password("hunter2")
        self.a.save()
        options = {"duplicate_window_s": 60, "release": [401], **options}
        engine = f"django.contrib.sessions.backends.{engine}"
        options.update({} if "principal" in options else {"credential_headers": ["Cookie"]})
        self.stack.enter_context(override_settings(MIDDLEWARE=list(stack), SEMEL=options, SESSION_ENGINE=engine))
        self.form = {"password": "hunter2", "note": str(Group.objects.count())}

    def click(self, url="/sign-up", cookies=(("csrftoken", "c" * 32),), form=None, **more):
        """Who a browser is afterwards, if it had these cookies and gets only this response."""
        self.http = Client()
        self.http.cookies.load(dict(cookies))
        self.last = self.http.post(url, self.form if form is None else form, **more)
        self.assertEqual((self.last.status_code, self.last["location"]), (302, "/me"))
        return self.http.get("/me").json()

    def test_a_double_click_acts_once_and_ends_in_the_first_clicks_session(self):
        csrf, sessions = "django.middleware.csrf.CsrfViewMiddleware", []
        setups = [(engine, (*LOGIN, csrf, OUTER)) for engine in ("db", "cache", "cached_db", "signed_cookies")]
        for number, (engine, stack) in enumerate([*setups, ("db", (OUTER, *LOGIN))], 1):
            self.start_clicking(engine, stack)
            for _ in range(3):
                self.assertEqual((self.click(), Group.objects.count()), (["a", True], number), engine)
                self.assertEqual("csrftoken" in self.last.cookies, csrf in stack)
                sessions.append(self.http.cookies["sessionid"].value)
            self.assertTrue(engine == "signed_cookies" or len(set(sessions[-3:])) == 1)
            self.assertEqual([self.click("/log-out", {"sessionid": sessions[-1]}) for _ in range(2)], [["", None]] * 2)
        records = self.store.client.records
        stored = [records.get(one["record"], with_outcome=True) for one in records.list()]
        stored = repr([stored, [semel.Outcome.of_wire(one["outcome"]).body for one in stored]])
        self.assertEqual([secret for secret in ("hunter2", *sessions) if secret in stored], [])

    def test_a_replay_does_not_undo_a_later_change_of_the_session(self):
        def change_meanwhile(get_response):
            def call(request):
                response = get_response(request)
                if response.has_header("idempotent-replayed"):
                    session = importlib.import_module(settings.SESSION_ENGINE).SessionStore(request.session.session_key)
                    session["needs_second_factor"] = "changed"
                    session.save()
                return response

            return call

        with mock.patch(f"{__name__}.change_meanwhile", change_meanwhile, create=True):
            self.start_clicking(stack=(*LOGIN, f"{__name__}.change_meanwhile", OUTER))
            self.assertEqual([self.click(), self.click()], [["a", True], ["a", "changed"]])

    def test_a_replay_logs_nobody_else_in(self):
        def assert_replayed_without_login(**request):
            self.assertEqual((self.click(**request), self.last["idempotent-replayed"]), (["", None], "true"))

        self.start_clicking(principal="shared")
        self.click()
        assert_replayed_without_login(cookies={"csrftoken": "d" * 32})
        assert_replayed_without_login(REMOTE_ADDR="127.0.0.2")
        with mock.patch("time.time", return_value=time.time() + 11):
            assert_replayed_without_login()
        self.assertEqual(self.click(), ["a", True])
        self.http.post("/log-out")
        assert_replayed_without_login()

        self.start_clicking(ignore=["/password"])
        self.assertEqual(self.click(content_type="application/json"), ["a", True])
        assert_replayed_without_login(form={**self.form, "password": "guess"}, content_type="application/json")

        self.start_clicking()
        self.click()
        self.a.set_password("changed")
        self.a.save()
        assert_replayed_without_login()

        self.start_clicking()
        self.assertEqual([self.click(cookies={}) for _ in range(2)], [["a", True]] * 2)
        self.assertEqual(self.click(cookies={}, form={}), ["a", True])
        assert_replayed_without_login(cookies={}, form={})  # Without any secret, this could be a stranger.

"""Idempotency-Key middleware for Django: add `"semel.django.IdempotencyMiddleware"` to `MIDDLEWARE`."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import io
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.conf import settings
from django.http import HttpResponse
from django.utils.log import log_response
from django.utils.module_loading import import_string

from ._attempt import orm_writes as writes
from ._http import rest
from ._http.adapters import response_to
from ._http.contract.failures import is_routine
from ._http.contract.identity import Resolved
from ._http.contract.problems import Problem
from ._http.django_body import read_body
from ._http.django_session import Handover
from ._http.engine import Engine
from ._http.gateway import Response, wsgi_headers
from ._http.incoming import FromEnviron
from ._http.options import Options
from ._http.recorder import Recorder
from ._http.relay import DRAIN_S_MAX, AsyncRelay, Relay
from ._introspection import error_handlers, private
from ._stored import former_requests
from ._transport.bridge import resolved, run_blocking
from ._values import rules
from .aio import _for_middleware
from .errors import ConfigurationError

__all__ = ["IdempotencyMiddleware", "exempt"]


def exempt[View: Callable[..., Any]](view: View) -> View:
    """Keeps the middleware off a view that protects itself, such as one that calls a durable function.

    For a class, pass the result of `as_view()`.
    """
    if isinstance(view, type):
        raise ConfigurationError("exempt takes a view function; for a class, write exempt(View.as_view())")
    vars(view)["_semel_is_exempt"] = True
    return view


class IdempotencyMiddleware:
    """Runs each request that has a key at most once, and replays its response. Works under WSGI and ASGI.

    The setting `SEMEL` is a dictionary of `client` and the options that `semel.wsgi` describes. `principal` is a
    function of the request, or its dotted path. Views find the claim in `request.META["semel.claim"]`.

    For a view of Django REST framework, the key is claimed after the view's authentication and permission checks.
    No key is claimed where no view matches, so a caller can follow the redirect of `APPEND_SLASH` with its key.

    `DATA_UPLOAD_MAX_MEMORY_SIZE` limits the body too. If other middleware has parsed an upload, its fields and files
    are fingerprinted.

    With `duplicate_window_s`, a browser shows only the response to a second click, which is a replay without cookies.
    So if the first request started or ended a session, the replay gets that session too:

    - The second request needs the same body, cookies, address and user agent, within 10 s of the first one's end.
    - It needs a session cookie, a CSRF cookie or a password field, because two strangers can send equal requests.
    - Semel stores nothing of the session. A note in your session store points to it, and `clearsessions` removes old
      notes. With `signed_cookies` the note is in Django's cache, which your processes must share, and lacks what
      middleware further out adds to the session.
    - Other cookies aren't repeated. Nor is the session, if a proxy in front answers the duplicate.
    """

    sync_capable = True
    async_capable = True
    _is_for_rest_only = False

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)
        self._client = _for_middleware(_configured({})[0])
        self._engine_for = functools.cache(self._new_engine)
        self._ignored_methods = set(rules.DEFAULT_SAFE_METHODS).difference(self._engine_for(None)[0].settings.methods)
        writes.hook()
        if self._is_for_rest_only:
            rest.hook()

    def _new_engine(self, view: rest.ViewOptions | None) -> tuple[Engine, bool]:
        """The engine, and whether its principal is the default of `semel.drf`."""
        options = _configured(view.given if view else {})[1]
        if is_default := (self._is_for_rest_only or view is not None) and options.get("principal") is None:
            options["principal"] = rest.user_id
        for name in Resolved._fields:
            if callable(function := options.get(name)) and iscoroutinefunction(function) != self._is_async:
                options[name] = sync_to_async(function) if self._is_async else async_to_sync(function)
        return Engine(
            self._client,
            Options(options, is_route=view is not None, has_default_principal=is_default),
            is_async=self._is_async,
        ), is_default

    def process_view(self, request: Any, view: Any, *_: object) -> Any:
        """Claims for a view that was found only now, and refuses one that would not make the claim left to it."""
        plan = getattr(request, "_semel_plan", None)
        if plan and plan.admit and plan.is_unrouted:
            plan.admitted, plan.admit = plan.admit(), None
            return HttpResponse(status=409) if isinstance(plan.admitted, Response) else None  # `_protect` replaces it.
        if plan and plan.admit and not rest.is_view_class(getattr(view, "cls", None)):
            raise ConfigurationError(rest.UNEXPECTED_VIEW)
        if hasattr(request, "_semel_is_exempt") and not hasattr(view, "_semel_is_exempt"):
            raise ConfigurationError(rest.UNEXPECTED_VIEW)
        return None

    def process_exception(self, request: Any, error: Exception) -> Any:
        """Answers `Declined` and the errors of durable functions."""
        if (answer := response_to(error, request.headers)) is None:
            return None
        response = _to_django(answer)
        if is_routine(error):  # Django would log the 503 as an error, and mail it to the admins.
            log_response("%s: %s", "Pending", request.path, response=response, request=request, level="info")
        return response

    def __call__(self, request: Any) -> Any:
        return self._handle(request) if self._is_async else run_blocking(self._handle(request))

    async def _handle(self, native: Any) -> Any:
        if native.method in self._ignored_methods:
            return await resolved(self._get_response(native))
        view = rest.view_of(native)
        if hasattr(view, "_semel_is_exempt"):
            native._semel_is_exempt = True
            return await resolved(self._get_response(native))
        is_unrouted = view is None
        view = view if rest.is_view_class(getattr(view, "cls", None)) else None
        root, query = native.META.get("SCRIPT_NAME", ""), native.META.get("QUERY_STRING", "").encode()
        decoded = former_requests.Request(native.method, native.path, root, query, wsgi_headers(native.META))
        incoming = FromEnviron(native, native.META, decoded)
        plan = rest.Plan(view and rest.options_of(view.cls, getattr(view, "actions", None), native.method))
        outer = getattr(native, "_semel_plan", None)
        if outer and (view or outer.admit):  # Listed twice. The outer one claims at the view.
            return await resolved(self._get_response(native))
        native._semel_plan, plan.is_unrouted = plan, is_unrouted
        engine, has_default_principal = self._engine_for(plan.options)
        incoming.outer_principal = b"" if has_default_principal else None
        if view is None and self._is_for_rest_only:
            plan.is_skipped = True
            with contextlib.suppress(Problem):
                plan.is_skipped = engine.applies(incoming)
            return await resolved(self._get_response(native))
        try:
            if not engine.applies(incoming):
                return await resolved(self._get_response(native))
            work = self._protect(
                engine, incoming, plan, claims_in_view=view is not None and private.runs_checks(view.cls)
            )
            return await (_outlive_disconnect(asyncio.ensure_future(work)) if self._is_async else work)
        except Problem as problem:
            return _to_django(engine.refuse(incoming.sent, problem))

    async def _protect(self, engine: Engine, incoming: FromEnviron, plan: rest.Plan, *, claims_in_view: bool) -> Any:
        async def admit() -> Recorder | Response | None:
            try:
                return await engine.admit(incoming, body)
            except Problem as problem:
                return engine.refuse(incoming.sent, problem)

        native, was_parsed = incoming.native, private.is_consumed(incoming.native)
        async with engine.buffered(incoming, read_body(incoming)) as body:
            if not was_parsed:
                private.restore_body(native, body)
                if "wsgi.input" in native.META:
                    native.META.update({"wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body))})
            handover = Handover(engine.settings, incoming, body) if engine.settings.duplicate_window else None
            if claims_in_view:
                rest.hook()
                if incoming.outer_principal is None:
                    await engine.before_authentication(incoming)
            if claims_in_view or plan.is_unrouted:
                plan.admit = lambda: async_to_sync(admit)() if self._is_async else run_blocking(admit())
            else:
                plan.admitted = await admit()
            try:
                if not isinstance(plan.admitted, Response):
                    with error_handlers.observed(plan.caught), incoming.commits.watching():
                        response = await resolved(self._get_response(native))
                if isinstance(plan.admitted, Recorder):
                    if handover:
                        await self._blocking(handover.offer, response)
                    await self._record(plan.admitted, response)
                elif isinstance(plan.admitted, Response):
                    response = _to_django(plan.admitted)
                    if handover and rules.HEADER_REPLAYED in response:
                        await self._blocking(handover.take, response)
                return response
            except BaseException as error:
                if isinstance(plan.admitted, Recorder):
                    await plan.admitted.raised(error)
                raise
            finally:
                plan.admitted = None  # The recorder must not live as long as the request object.

    async def _blocking(self, function: Callable[[Any], None], response: Any) -> None:
        await resolved((sync_to_async(function) if self._is_async else function)(response))

    async def _record(self, recorder: Recorder, response: Any) -> None:
        lines, response.headers = recorder.start(response.status_code, response.items()), type(response.headers)({})
        for name, value in lines:
            response[name] = f"{response[name]}, {value}" if name in response else value
        if not response.streaming:
            recorder.feed(response.content)
            await recorder.finish()
            return
        # After a disconnect Django closes the view's generator, which would look like the end of the body.
        resources = private.take_closers(response)
        if self._is_async:
            chunks = response.streaming_content if response.is_async else _in_thread(response.streaming_content)
            relay = AsyncRelay(recorder, chunks)
            self._client._spawn(relay.pump(sync_to_async(resources.close)))
            response.streaming_content = relay.output()
        else:
            response.streaming_content = Relay(recorder, iter(response), resources)


def _configured(overrides: Mapping[str, Any]) -> tuple[Any, dict[str, Any]]:
    """The client and the options in the setting `SEMEL`."""
    options = {name.lower(): value for name, value in getattr(settings, "SEMEL", {}).items()}
    if "on_failure" in overrides:
        options.pop("resend_for_s", None)
    if overrides.get("on_failure") == "receipt":
        options.pop("required", None)
    if "preset" in overrides:
        options.pop("release", None)  # The site's list says nothing about a webhook's signature check.
    options.update(overrides)
    if isinstance(principal := options.get("principal"), str) and "." in principal:
        options["principal"] = import_string(principal)
    return options.pop("client", None), options


async def _outlive_disconnect(task: asyncio.Future[Any]) -> Any:
    """Django cancels a request whose client has gone. The view gets time to finish, so that a retry is replayed."""
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        with contextlib.suppress(Exception):
            await asyncio.wait_for(task, DRAIN_S_MAX)
        raise


async def _in_thread(chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    while (chunk := await sync_to_async(lambda: next(chunks, None))()) is not None:
        yield chunk


def _to_django(response: Response) -> Any:
    converted = HttpResponse(response.body, status=response.status)
    del converted["content-type"]
    for name, value in response.headers:
        converted[name] = value
    return converted

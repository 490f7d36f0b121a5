"""The client: claims, runs and reports around a handler.

Everything here may be used by many threads at once. After a fork the child opens connections of its own.
"""

from __future__ import annotations

import os
import ssl
import time
import uuid
import warnings
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterable, Iterator, Mapping, Optional, Sequence, Tuple, TypeVar, Union

from ._attempt.ambient import uncommitted
from ._attempt.answers import replay
from ._attempt.async_keys import AsyncKeys
from ._attempt.claiming import claim_key
from ._attempt.decorator import decorator
from ._http.key_status import KeyStatus, ask, wake
from ._stored.kept import identify
from ._values.signatures import check_parameters, check_plain
from ._attempt.timers import Renewals
from ._durable.context import ContextHook, checked
from ._durable.host import Host
from ._durable.worker import Worker
from ._stored.results import Done
from ._transport.telemetry import Event, Telemetry
from ._transport.blocking import Transport
from ._transport.bridge import run_blocking, running_loop
from ._transport.cluster import Cluster
from ._transport.nodes import Nodes
from ._transport.outage import Outage
from ._attempt.reports import ReportQueue, name_of
from ._transport.retry import Budget
from ._transport.settings import endpoints_and_tls, flag
from ._stored.message_keys import MessageId
from ._values.recovery import check_recovery, check_service
from .claim import Claim, Once, found
from .errors import ConfigurationError, _Closed
from .fingerprint import Fingerprint
from .outcome import Outcome
from .records import MISSING, Answer, Records, record_id

__all__ = ["Client", "Done"]

ENDPOINT = "http://127.0.0.1:7171"

F = TypeVar("F", bound=Callable[..., Any])
if TYPE_CHECKING:
    from ._durable.types import Decorator


class Client:
    """A client of a cluster.

    `endpoints`: one or several nodes, any one is enough; default the environment's SEMEL_ENDPOINT (comma-separated), else
    the node of `semel dev`. `token`: a token or `@file`; default SEMEL_TOKEN. `tenant`: default SEMEL_TENANT. `ca`: the CA
    bundle for `https://` nodes; default SEMEL_CA, else the system's roots. `certificate`: the client certificate and key
    files; default SEMEL_CERT and SEMEL_KEY. `deadline_s`:
    how long a call may take in all, retries included; `attempt_s`: one try of it; `report_s`: an owner's report, longer
    than anything else because an effect has happened whose outcome is known to nobody else. `service`: the name that tells
    resolvers whose records these are; default SEMEL_SERVICE.

    A report that the store has not taken by then goes on in the background. At `reports_max` such reports or
    `report_bytes_max`, new claims fail. `close` and the interpreter's exit wait `drain_timeout_s` for them.
    `follow_restores`: move to a restore of this cluster; default SEMEL_FOLLOW_RESTORES. `exception_text`: store an
    exception's text beside its type. `on_event` gets each `Event`, and `trace_context()` returns W3C trace headers.
    `wait_for_commit`: inside a Django transaction, or a SQLAlchemy session that the handler has written in, a key completes after the commit, and a rollback is a failure.
    `share_requests`: concurrent calls share HTTP requests; default SEMEL_SHARE_REQUESTS, else on.
    `context` carries a tenant or a language with each durable call: its `capture()` returns JSON when a call starts, and
    its `restore(value)` is a context manager around each attempt.

    An endpoint without a scheme is `https` if a CA or certificate is set. A gateway must offer TLS 1.3, as nodes do.
    Token, CA and certificate files are read again when they change. `insecure_plaintext` allows sending a token to
    another host over plain HTTP.

    Only the blocking client waits for a Django commit, and then refuses `import_rows` inside `atomic()`. For effects
    that no rollback undoes, set `wait_for_commit=False`. Other libraries' transactions can't be seen:
    commit inside the handler, or use receipts.

    Threads share requests from 6 concurrent calls and hold one for up to 2 ms; asyncio from 2, for one turn of the
    loop. Each call keeps its own deadline, retries and `traceparent`, but loses `tracestate`. Calls go one by one
    through a gateway that refuses `/v1/calls`, and if gevent leaves threads unpatched. Set `share_requests=False` if a
    gateway or an instrumented `http.client` must see each call.
    """

    def __init__(
        self,
        endpoints: Union[str, Sequence[str], None] = None,
        *,
        token: Optional[str] = None,
        tenant: Optional[str] = None,
        principal: Optional[str] = None,
        ca: Optional[str] = None,
        certificate: Optional[Tuple[str, str]] = None,
        ssl_context: Optional[ssl.SSLContext] = None,
        insecure_plaintext: bool = False,
        cluster_id: Optional[str] = None,
        deadline_s: float = 15.0,
        attempt_s: float = 5.0,
        report_s: float = 60.0,
        watch_idle_s: float = 60.0,
        service: Optional[str] = None,
        follow_restores: Optional[bool] = None,
        share_requests: Optional[bool] = None,
        drain_timeout_s: float = 30.0,
        reports_max: int = 10_000,
        report_bytes_max: int = 64 << 20,
        exception_text: bool = False,
        wait_for_commit: bool = True,
        on_event: Optional[Callable[[Event], object]] = None,
        trace_context: Optional[Callable[[], Optional[Mapping[str, str]]]] = None,
        context: Optional[ContextHook] = None,
    ) -> None:
        if endpoints is None:
            endpoints = os.environ.get("SEMEL_ENDPOINT") or ENDPOINT
        if token is None:
            token = os.environ.get("SEMEL_TOKEN") or None
        endpoints, tls = endpoints_and_tls(endpoints, ca, certificate, ssl_context)
        # Whoever has a secret, or an authority to trust, is not led to a node without one.
        plaintext_anywhere = insecure_plaintext or (token is None and tls is None)
        self.tenant = tenant if tenant is not None else os.environ.get("SEMEL_TENANT") or None
        self.principal = principal
        self.service = service if service is not None else os.environ.get("SEMEL_SERVICE", "").strip() or None
        check_service(self.service, "SEMEL_SERVICE" if service is None else "service")
        self.deadline_s = deadline_s
        self.attempt_s = attempt_s
        self.report_s = report_s
        self.watch_idle_s = watch_idle_s
        self.budget = Budget()
        self.renewals = Renewals()
        self._exception_text = flag("exception_text", exception_text or False)
        self._wait_for_commit = flag("wait_for_commit", wait_for_commit is None or wait_for_commit)
        self._context = checked(context)
        self._telemetry = Telemetry(on_event, trace_context)
        self._reports = ReportQueue(self._post_once, self._telemetry, reports_max, report_bytes_max, drain_timeout_s)
        self._cluster = Cluster(cluster_id, flag("follow_restores", follow_restores))
        nodes = Nodes(list(endpoints), plaintext_anywhere, tls)
        share_requests = flag("share_requests", share_requests, default=True)
        self.transport = Transport(nodes, self._cluster, token, tls, self._telemetry.trace, share_requests)
        self._outage = Outage(nodes, lambda: self.deadline_s)
        self.records = Records(self)
        self._worker = Worker(Host(self))
        self._closed = False

    def __repr__(self) -> str:
        return f"<semel.Client {self.transport.nodes.current().endpoint}>"

    # What calls are made with.

    def named(self, record: Mapping[str, Any]) -> Dict[str, Any]:
        """A record's name, filled in with the client's tenant and principal."""
        own = {name: value for name, value in record.items() if value is not None}
        if self.tenant is not None:
            own.setdefault("tenant", self.tenant)
        if self.principal is not None:
            own.setdefault("principal", self.principal)
        return own

    def give_up(self) -> float:
        """When a call that starts now is given up, on the monotonic clock."""
        return time.monotonic() + self.deadline_s

    def _post_once(self, path: str, body: Mapping[str, Any]) -> Answer:
        with self._outage.observing():
            return self.transport.post(path, body, time.monotonic() + self.attempt_s)

    @property
    def cluster_id(self) -> Optional[str]:
        """The cluster whose answers are taken, once one has answered."""
        return self._cluster.known

    def trust_cluster(self, cluster_id: str) -> None:
        """Takes answers from this cluster from now on. After `ClusterChanged`, once somebody has made sure that the new
        cluster is the restore that it claims to be: everything after its backup is in doubt."""
        self._cluster.trust(cluster_id)

    # Owning.

    def claim(
        self,
        operation: str,
        key: str,
        *,
        request: Any = MISSING,
        fingerprint: Union[Fingerprint, Iterable[Fingerprint], None] = None,
        ignore: Iterable[str] = (),
        principal: Optional[str] = None,
        tenant: Optional[str] = None,
        lease_s: Optional[float] = None,
        wait_s: float = 0.0,
        begun: bool = False,
        labels: Optional[Mapping[str, str]] = None,
        first_sent_at: Optional[str] = None,
        replay_s: Optional[int] = None,
        evidence_s: Optional[int] = None,
        on_failure: Optional[str] = None,
        resend_for_s: Union[float, timedelta, None] = None,
        keep_request: bool = False,
        service: Optional[str] = None,
        formerly: Sequence[str] = (),
        reserve_former: bool = True,
        created_at: Union[datetime, float, str, None] = None,
        _follows_answer: bool = False,
    ) -> Once:
        """Claims a record, to be driven by hand: the guard is staged, and `begin` comes before the first effect. Its lease
        is renewed in the background until it is reported or closed.

        `request` (a JSON value; `ignore` names parts of it that don't count) or `fingerprint` tells a retry from another
        request under the key. `wait_s`: how long to wait for another attempt that is at it. Where the record is
        completed the guard holds its outcome and owns nothing.

        `on_failure` says whether the next claim runs after an exception or a crash; the default is the policy's. `"hold"`:
        not until the key is resolved. `"resend"`: at once, for the `resend_for_s` that the provider remembers the downstream
        key. `"retry"`: once this attempt has ended. `"receipt"`: at once, because you write and check receipts.
        `keep_request` stores `request` for the resolver while the record is open.

        `formerly` lists earlier names of the operation: a key that ran under one does not run again. `reserve_former` also
        keeps code that still uses those names from running a key that ran under this one.

        `created_at` is when the request was first made, and the same for every retry. After a restore it proves that the key
        is new. Never pass the current time or a broker's timestamp, which is new when a message is published again.

        Raises `Conflict`, `InProgress`, `Indeterminate` or `Expired` where the key isn't free.
        """
        if wait_s > 0 and running_loop() is not None:
            warnings.warn("wait_s blocks the running event loop; use semel.AsyncClient", RuntimeWarning, stacklevel=2)
        fingerprints, kept_request = identify(request, fingerprint, ignore, keep_request)
        earlier = uncommitted((self, name_of(self.named(record_id(operation, key, principal, tenant)))))
        record, answer, clock = run_blocking(
            claim_key(
                self,
                self.records,
                record_id(operation, key, principal, tenant),
                fingerprints,
                lease_s=lease_s,
                wait_s=0.0 if earlier else wait_s,
                begun=begun,
                on_failure=on_failure,
                resend_for_s=resend_for_s,
                kept_request=kept_request,
                service=service,
                formerly=formerly,
                reserve_former=reserve_former,
                labels=labels,
                first_sent_at=first_sent_at,
                created_at=created_at,
                replay_s=replay_s,
                evidence_s=evidence_s,
                _follows_answer=_follows_answer,
            )
        )
        if answer.get("answer") == "new":
            return Once(Claim(self, record, answer, clock))
        if earlier and answer.get("answer") == "in_progress":
            # The same request has run in this transaction, so both calls commit or neither does.
            answer = {"answer": "completed", "outcome": earlier.to_wire()}
        return found(answer)

    @contextmanager
    def once(self, operation: str, key: str, **options: Any) -> Iterator[Once]:
        """Runs the block's effect once: `with client.once("charge.create", key, request=order) as once:`.

        Options are those of `claim`. Where the record is completed, `once.claim` is None and `once.outcome` is there already.
        Else the block owns it: it is begun, the lease is renewed while the block runs, and the block ends with
        `once.claim.complete(…)`. A block that raises `NoEffect` releases the key; one that raises anything else, or that
        ends without an outcome, leaves the record indeterminate, and `on_failure` decides whether a retry runs.
        """
        check_recovery(options)
        once = self.claim(operation, key, **options)
        if once.claim is None:
            yield once
            return
        once.claim.start()
        with once.claim:
            yield once

    def run(self, operation: str, key: str, handler: Callable[[Any], Any], **options: Any) -> Done:
        """Calls the handler if, and only if, the key is this attempt's. What it returns, an `Outcome` or a value, is
        recorded before this returns. Options are those of `claim`. The handler gets the `Claim`.

        Raises `NoEffect` as the handler did; `Unrecorded` with the outcome, if it happened and could not be recorded; what
        the handler raised, and then the record is indeterminate. Anything else means that the handler did not run.
        """
        check_plain(handler)
        check_parameters(handler, "claim")
        with self.once(operation, key, **options) as once:
            if once.claim is not None:
                return run_blocking(once.claim._record(handler(once.claim)))
            return replay(once.outcome)

    def idempotent(
        self,
        operation: str,
        *,
        key: Callable[..., Union[str, int, uuid.UUID]],
        request: Optional[Callable[..., Any]] = None,
        **options: Any,
    ) -> Callable[[F], F]:
        """A decorator: the function's effect happens once for each key.

        It takes plain and `async def` functions. `key` and `request` are called with the function's arguments and return
        the key and the request to fingerprint; the default request is all arguments except `self`. A function with a
        parameter `claim` gets the claim.
        The call returns `Done.value`, or the `Outcome` if the function returned one.

        It does not matter whether an argument is positional, named or left at its default. Two classes with the same
        fields are the same request, and ids and times that a pydantic `default_factory` generates don't count. An
        unsupported argument raises `FingerprintError` before the function runs. `created_at` is a function here.

        A replay equals what the first caller got. A result of only JSON values and tuples comes back as JSON reads it,
        on the first call too. Other results keep their types, except that a subclass of a built-in type becomes that
        type, and a class that no longer exists becomes plain JSON. A class may bring `to_dict` and `from_dict`, or
        `to_json` and `from_json`. The replay of a provider's object has no API key or account, so make further calls
        through your own client.

        In a Celery task, `self.retry()` counts as a failure, and `self.retry(exc=NoEffect(...))` frees the key.
        """
        return decorator(AsyncKeys(self), operation, key, request, options)

    # Durable functions.

    def durable(self, name: str, *, formerly: Sequence[str] = ()) -> Decorator:
        """A decorator: each call runs once for its key, and is finished by a worker if it is interrupted.

        The function's first parameter gets the `Steps`. Put each effect, and each read that a later step uses, in one.
        Callers leave that parameter out, and add `key=` and `principal=`. Arguments and results are JSON values, or
        have the types of their annotations. `formerly` lists earlier names, such as "POST /checkout".

        A call returns the result, or raises `Declined` (final), `Pending` (not finished yet) or `Conflict`. It raises
        the function's own error only if nothing has taken effect. See `semel.http_answer`.
        """
        return self._worker.decorator(name, formerly)

    def start_worker(self) -> None:
        """Finishes interrupted calls of this client's durable functions in background threads, until `close`.

        A forked process starts its own worker. The master of gunicorn, uWSGI or Celery runs no calls, and neither do
        the children of a `multiprocessing` pool. The token needs the `finish` permission.
        """
        self._worker.start()

    def finish_due(self, *, deadline_s: Optional[float] = None) -> int:
        """Tries each call that is due once, as from a cron job. Returns how many it has finished.

        After `deadline_s` seconds it starts no further step, and returns once the running steps have ended.
        """
        return run_blocking(self._worker.finish_due(deadline_s))

    def wake(
        self, operation: Optional[str] = None, key: Optional[MessageId] = None, /, *, principal: object = None,
        formerly: Sequence[str] = (), **label: object,
    ) -> int:
        """Makes waiting calls due now, and returns how many: by a label, as in `wake(order=7)`, or by a key, as for `status`.

        It carries no message, so a repeated or forged wake costs only a look at the provider. It releases no held call.
        """
        formerly = self._worker.other_names(operation, formerly)
        return run_blocking(wake(self.records, operation, key, principal, formerly, label))

    # Asking and cancelling.

    def status(
        self, operation: str, key: MessageId, *, principal: object = None, tenant: object = None, formerly: Sequence[str] = ()
    ) -> KeyStatus:
        """Tells what has become of a key, without running it. `not_started` is no promise: use `cancel` for that.

        Name the key as its request does, because any other name is another key. For a route, `operation` is its
        `operation` option, or else the request's method and whole path, with any mount prefix: "POST /api/orders/7/pay".
        `principal` and `tenant` are what the route's options return. `principal` may be the user object if the route
        has the default principal of `semel.drf` or `semel.fastapi`. It is "" for a guest and for a route without users.
        """
        formerly = self._worker.other_names(operation, formerly)
        return run_blocking(ask(self.records, "key-status", operation, key, principal, tenant, formerly))

    def cancel(
        self,
        operation: str,
        key: MessageId,
        *,
        principal: object = None,
        tenant: object = None,
        formerly: Sequence[str] = (),
        reason: Optional[str] = None,
    ) -> KeyStatus:
        """Makes sure that no request runs with this key, unless one may have acted already. Safe to retry.

        It has succeeded only if the answer's `state` is `cancelled`. Name the key as for `status`. `reason` goes into
        the record's history.
        """
        formerly = self._worker.other_names(operation, formerly)
        return run_blocking(ask(self.records, "cancel", operation, key, principal, tenant, formerly, reason))

    # Ending.

    def check_open(self) -> None:
        """Raises where nothing new may be claimed."""
        if self._closed:
            raise _Closed("the client is closed")

    def close(self) -> None:
        """Stops the worker, claims nothing more, and waits up to `drain_timeout_s` for handlers in other threads and for queued reports.
        What is owned can still be reported. The worker's calls stop after their current step, and another worker continues them.
        So do callers' calls that are still running after two thirds of that time."""
        self._close(time.monotonic())

    def _close(self, since: float) -> None:
        self._worker.stop()
        self._worker.drain(since, callers=False)
        self._closed = True
        self._drain(since)
        self.transport.close()

    def _drain(self, since: float) -> None:
        self._worker.drain(since)
        self._reports.drain(since)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

"""Python client for Semel, which makes retries safe: each request takes effect at most once.

    import semel

    client = semel.Client()

    @client.durable("checkout")
    def checkout(steps: semel.Steps, order: int) -> str:
        charge = steps.resend("charge", lambda key: pay(order, key), within=23 * 3600)
        steps.once("mail", lambda: send_mail(order), optional=True)
        return charge

    client.start_worker()  # Finishes interrupted calls.
    checkout(7, key=idempotency_key, principal=user_id)

`semel.receipts` has the adapters for transaction steps, and `semel.testing` the test kit.
"""

import typing as _typing
from importlib import import_module as _import_module
from pkgutil import extend_path as _extend_path

from ._claims.finishing import Abandoned
from ._durable.steps import AsyncSteps, Steps
from ._http.contract.failures import grpc_status, http_answer
from ._transport.telemetry import Event
from ._values.recovery import downstream_uuid
from .aio import AsyncClient
from .client import Client, Done
from .errors import (
    ClusterChanged,
    ConfigurationError,
    Conflict,
    Declined,
    Expired,
    InProgress,
    Indeterminate,
    Later,
    LeaseSpent,
    Lost,
    NoEffect,
    NotOwned,
    NotStored,
    OwnershipLost,
    Pending,
    ProtocolError,
    Refused,
    RefusedAtLast,
    SemelError,
    TimedOut,
    Unreachable,
    Unrecorded,
)
from .fingerprint import Fingerprint, FingerprintError, Part
from .outcome import Outcome
from .records import Records, record_id

if _typing.TYPE_CHECKING:
    from ._claims.status import KeyStatus
    from ._durable.checks import Found, NotFound
    from .aio import AsyncClaim, AsyncOnce
    from .claim import Claim, Once
else:
    # A plain durable function needs none of these, so they load on first use.
    _MODULES = {
        "AsyncClaim": ".aio",
        "AsyncOnce": ".aio",
        "Claim": ".claim",
        "Found": "._durable.checks",
        "KeyStatus": "._claims.status",
        "NotFound": "._durable.checks",
        "Once": ".claim",
        "claim": ".claim",
    }

    def __getattr__(name):
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = _import_module(_MODULES[name], __name__)
        return globals().setdefault(name, module if name == "claim" else getattr(module, name))

    def __dir__():
        return sorted({*globals(), *_MODULES})


# gRPC stubs generated from proto/ are the package `semel.v1`, in a directory of the application.
__path__ = _extend_path(__path__, __name__)

__version__ = "0.7.0"

__all__ = [
    "Abandoned",
    "AsyncClaim",
    "AsyncClient",
    "AsyncOnce",
    "AsyncSteps",
    "Claim",
    "Client",
    "ClusterChanged",
    "ConfigurationError",
    "Conflict",
    "Declined",
    "Done",
    "Event",
    "Expired",
    "Fingerprint",
    "FingerprintError",
    "Found",
    "InProgress",
    "Indeterminate",
    "KeyStatus",
    "Later",
    "LeaseSpent",
    "Lost",
    "NoEffect",
    "NotFound",
    "NotOwned",
    "NotStored",
    "Once",
    "Outcome",
    "OwnershipLost",
    "Part",
    "Pending",
    "ProtocolError",
    "Records",
    "Refused",
    "RefusedAtLast",
    "SemelError",
    "Steps",
    "TimedOut",
    "Unreachable",
    "Unrecorded",
    "downstream_uuid",
    "grpc_status",
    "http_answer",
    "record_id",
]

"""Python client for Semel, which makes retries safe: each request takes effect at most once.

    import semel

    client = semel.Client()

    @client.idempotent("mail.welcome", key=lambda user: user)
    def welcome(user: str) -> None:
        send_mail(user)

`semel.fastapi`, `semel.django`, `semel.asgi` and `semel.wsgi` protect HTTP routes. For several effects, see `Client.durable`.
`semel.receipts` has the adapters for your own database, and `semel.testing` the test kit.
"""

from pkgutil import extend_path as _extend_path

from ._durable.checks import Found, NotFound
from ._values.counts import Counts
from ._durable.steps import AsyncSteps, Steps
from ._http.contract.failures import grpc_status, http_answer
from ._http.key_status import KeyStatus
from ._transport.telemetry import Event
from ._values.recovery import downstream_uuid
from .aio import AsyncClaim, AsyncClient, AsyncOnce
from .claim import Claim, Once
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
    NeedsPerson,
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

# gRPC stubs generated from proto/ are the package `semel.v1`, in a directory of the application.
__path__ = _extend_path(__path__, __name__)

__version__ = "0.8.0"

__all__ = [
    "AsyncClaim",
    "AsyncClient",
    "AsyncOnce",
    "AsyncSteps",
    "Claim",
    "Client",
    "ClusterChanged",
    "ConfigurationError",
    "Conflict",
    "Counts",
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
    "NeedsPerson",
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

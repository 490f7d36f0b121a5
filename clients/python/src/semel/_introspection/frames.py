"""Reads from stack frames where an error was raised or caught, and who is calling."""

from __future__ import annotations

import json
import traceback
from types import FrameType


def frames_of(error: BaseException | None) -> list[FrameType]:
    """From where it was caught to where it was raised."""
    return [frame for frame, _ in traceback.walk_tb(getattr(error, "__traceback__", None))]


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def precedes_route(error: BaseException, claim: object) -> bool:
    """Whether FastAPI has rejected this claim's request before it called the route or any dependency."""
    if type(error).__name__ != "RequestValidationError" or not (frames := frames_of(error)):
        return False
    seen = frames[-1].f_locals if module_of(frames[-1]) == "fastapi.routing" else {}
    is_own = getattr(seen.get("request"), "scope", {}).get("semel.claim") is claim
    has_dependencies = getattr(seen.get("dependant"), "dependencies", True)
    return is_own and (not has_dependencies or isinstance(error.__cause__, json.JSONDecodeError))


def is_from_background(error: BaseException) -> bool:
    # Starlette wraps an exception that it has a handler for, but can no longer answer.
    frames = [*frames_of(error), *frames_of(error.__cause__)]
    return isinstance(error, Exception) and any(module_of(frame) == "starlette.background" for frame in frames)


def is_rejected_body(error: BaseException) -> bool:
    """Whether a generic view of REST framework has rejected the body, with none of the application's code around."""
    frames = frames_of(error)
    is_generic = all(module_of(frame).startswith("rest_framework.") for frame in frames)
    return bool(frames) and is_generic and frames[-1].f_code.co_name in ("is_valid", "parse", "_parse")


def powertools_catcher(error: BaseException) -> str | None:
    """The function of Powertools that caught the error, or None if other code did."""
    frames = frames_of(error)
    return frames[0].f_code.co_name if frames and module_of(frames[0]).startswith("aws_lambda_powertools.") else None


def is_created_by_starlette() -> bool:
    """Starlette creates middleware during the lifespan call, where servers take an exception for "not supported".

    A running event loop would not tell, because uvicorn also imports the application in one.
    """
    return any(frame.name == "build_middleware_stack" for frame in traceback.extract_stack())

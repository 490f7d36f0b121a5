"""What an error says about its transaction."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

#: Serialization failure and deadlock.
_SQLSTATES = ("40001", "40P01")
#: A deadlock, and MariaDB's "record has changed since last read".
_MYSQL_CONFLICTS = (1213, 1020)
_MYSQL_NO_SAVEPOINT = 1305
_CHAIN_MAX = 16


@contextmanager
def marking_hook_errors() -> Iterator[Callable[[], None]]:
    """Yields what to register as the first after-commit hook. Any later error comes from the application's hooks."""
    commits: list[None] = []
    try:
        yield lambda: commits.append(None)
    except Exception as error:
        vars(error)["_semel_from_hook"] = bool(commits)
        raise


def is_from_hook(error: BaseException) -> bool:
    return vars(error).get("_semel_from_hook") is True


def _mysql_code(error: BaseException) -> object:
    # SQLAlchemy and Django wrap the driver's error.
    return next(iter(error.__cause__.args), None) if error.__cause__ is not None else None


def is_lost_savepoint(error: BaseException) -> bool:
    """Whether a savepoint could not be rolled back to, because its transaction had ended."""
    return _mysql_code(error) == _MYSQL_NO_SAVEPOINT or str(error.__cause__).startswith("no such savepoint")


def is_conflict(error: BaseException) -> bool:
    """Whether the database asks for the transaction to be run again."""
    if is_from_hook(error):
        return False
    errors = [error]
    # Inside a savepoint, the failure to roll back to it hides the conflict.
    while is_lost_savepoint(error) and len(errors) < _CHAIN_MAX and (earlier := errors[-1].__context__):
        errors.append(earlier)
    states = (getattr(one, name, None) for one in (error, error.__cause__) for name in ("sqlstate", "pgcode"))
    return any(state in _SQLSTATES for state in states) or any(_mysql_code(one) in _MYSQL_CONFLICTS for one in errors)

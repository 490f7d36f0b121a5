"""Recognizes the server or pool that this process belongs to, and follows its forks and its shutdown.

It installs no signal handler. gunicorn and uvicorn are found through theirs, which are bound methods.
"""

from __future__ import annotations

import functools
import os
import signal
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any, Protocol

from ..errors import ConfigurationError

#: gunicorn's workers keep their master's handler for SIGTTIN.
_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGUSR1", "SIGTTIN") if hasattr(signal, name)]


class ForkAware(Protocol):
    def _after_fork(self) -> None: ...


_followers: weakref.WeakSet[ForkAware] = weakref.WeakSet()
#: The main process of a Celery worker, unless it has turned out to run the tasks itself.
_celery_master: int | None = None


def prepare_for_worker() -> None:
    global _celery_master
    if (uwsgi := _uwsgi()) and not uwsgi.has_threads:
        raise ConfigurationError("the worker needs threads; start uWSGI with --enable-threads")
    # Celery imports the application before it chooses its pool, and installs its signal handlers after that.
    if "celery.bin.worker" in sys.modules and "worker" in sys.argv and _celery_master is None:
        has_started = getattr(signal.getsignal(signal.SIGTERM), "__module__", None) == "celery.apps.worker"
        if not has_started and sys.modules["billiard"].current_process().name == "MainProcess":
            _celery_master = os.getpid()
            import_module("celery.signals").worker_ready.connect(_note_celery_pool)


def is_master() -> bool:
    """Whether this is gunicorn's or uWSGI's master. Every later fork would share the connections that a call opens."""
    if uwsgi := _uwsgi():
        return not (uwsgi.worker_id() or uwsgi.mule_id())
    if "gunicorn.arbiter" not in sys.modules or _gunicorn_worker():
        return False
    if arbiter := _gunicorn_arbiter():
        return bool(arbiter.pid == os.getpid())
    # Before it installs its handlers, the master reads its configuration file and preloads the application.
    is_preloading = "gunicorn.glogging" in sys.modules and os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn")
    return is_preloading or ("gunicorn" in sys.argv[0].split(os.sep)[-2:] and not _is_spawned())


def may_become_master() -> bool:
    """A program can import its application first, and then run gunicorn as a library."""
    return "gunicorn.arbiter" in sys.modules and not (_gunicorn_arbiter() or _gunicorn_worker())


def may_run_calls(is_inherited: bool) -> bool:
    """Ask before each poll, because a new process learns its role only after its fork hooks and imports."""
    return not (is_master() or _celery_master == os.getpid() or _belongs_to_pool(is_inherited))


def is_importing_main() -> bool:
    """Whether `multiprocessing` has imported the main module again, for its fork server or for a child to be."""
    return _is_spawned() and sys.modules["multiprocessing"].parent_process() is None


def shutdown_timeout_s() -> float | None:
    """None until the server is told to stop. Its own hooks run only after its last request, which can be too late."""
    if (uvicorn := _signal_receiver("uvicorn.server", "Server")) and uvicorn.should_exit:
        return uvicorn.config.timeout_graceful_shutdown or float("inf")
    if (gunicorn := _gunicorn_worker()) and not gunicorn.alive:
        return float(gunicorn.cfg.graceful_timeout)
    return None


def when_threads_work(start: Callable[[], None]) -> None:
    """gunicorn applies gevent's patches after the fork, and a thread from before them can't use a greenlet's socket."""
    arbiter, green = _gunicorn_arbiter(), sys.modules.get("gunicorn.workers.ggevent")
    if arbiter and green and issubclass(arbiter.worker_class, green.GeventWorker):
        sys.modules["gevent"].spawn(start)
    else:
        start()


def follow_forks(follower: ForkAware) -> None:
    _followers.add(follower)
    if uwsgi := _uwsgi():
        _follow_uwsgi(uwsgi)


def at_celery_child_exit(hook: Callable[..., None]) -> None:
    """Forks inherit this hook. An idle child needs it too, because it lives on after that signal for a moment."""
    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(hook)


@functools.cache
def at_child_exit(pid: int, hook: Callable[..., None]) -> None:
    """The children of Celery and `multiprocessing` skip `atexit`. This registers `hook` once for each process."""
    at_celery_child_exit(hook)
    if (util := sys.modules.get("multiprocessing.util")) and _is_multiprocessing_child():
        util.Finalize(None, hook, exitpriority=20)  # Before pools are terminated, which a step may use.


def _belongs_to_pool(is_inherited: bool) -> bool:
    if not _is_multiprocessing_child():
        is_fork_server = any("multiprocessing.forkserver" in word for word in sys.orig_argv)
        return (is_fork_server or is_importing_main()) and not _is_celery_child()
    multiprocessing = sys.modules["multiprocessing"]
    current = multiprocessing.current_process()
    # Nothing public tells the child of a ProcessPoolExecutor from another process of the same context.
    may_be_executor = "concurrent.futures.process" in sys.modules and not isinstance(current, multiprocessing.Process)
    return "PoolWorker-" in current.name or (is_inherited and (may_be_executor or "Manager-" in current.name))


def _is_multiprocessing_child() -> bool:
    parent_process = getattr(sys.modules.get("multiprocessing"), "parent_process", None)
    return bool(parent_process and parent_process()) and not _is_celery_child()


def _is_celery_child() -> bool:
    return type(sys.modules["multiprocessing"].current_process()).__module__.startswith("billiard.")


def _is_spawned() -> bool:
    return getattr(sys.modules.get("__mp_main__"), "__name__", None) == "__mp_main__"


def _note_celery_pool(sender: Any, **_: object) -> None:
    global _celery_master
    if not isinstance(sender.pool, import_module("celery.concurrency.prefork").TaskPool):
        _celery_master = 0


def _gunicorn_arbiter() -> Any:
    return _signal_receiver("gunicorn.arbiter", "Arbiter")


def _gunicorn_worker() -> Any:
    return _signal_receiver("gunicorn.workers.base", "Worker")


def _signal_receiver(module: str, name: str) -> Any:
    if kind := getattr(sys.modules.get(module), name, None):
        for number in _SIGNALS:
            if isinstance(receiver := getattr(signal.getsignal(number), "__self__", None), kind):
                return receiver
    return None


def _uwsgi() -> Any:
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "worker_id") else None


@functools.cache
def _follow_uwsgi(uwsgi: Any) -> None:
    """uWSGI forks without Python's hooks. It has one of its own, which importing `uwsgidecorators` later would take."""
    if uwsgi.masterpid() and not any(hasattr(uwsgi, hook) for hook in ("post_fork_hook", "spooler", "mule_msg_hook")):
        with suppress(ImportError):
            import_module("uwsgidecorators")
    earlier = getattr(uwsgi, "post_fork_hook", lambda: None)

    def after_fork() -> None:
        _after_fork()
        earlier()

    if not uwsgi.worker_id():
        uwsgi.post_fork_hook = after_fork


def _after_fork() -> None:
    for follower in list(_followers):
        follower._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)

"""A daemon that serves, whichever command has started it: the signals that it obeys, and what it says of itself."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import structlog

from flurm.cli.daemons import logs
from flurm.cli.daemons.daemon import on_signals
from flurm.config.records import bracketed
from flurm.portable.kernel import missing_address_space, spare_address_space

if TYPE_CHECKING:  # neither daemon loads the other's code
    from actors.node_daemon.application import NodeDaemon
    from flurm.application import Application

__all__ = ["address_of", "announce", "serve_node", "start_controller"]

CONTROLLER_BYTES, CONTROLLER_THREADS = 160 << 20, 44
"""What one takes that has little to do; each thread has a stack of `ulimit -s`."""

log = structlog.get_logger(__name__)


def serve_node(daemon: NodeDaemon, log_file: logs.LogFile | None, served: Callable[[], None]) -> int:
    """Start a node daemon, call `served`, wait for its end and stop it. Returns its exit status, which has it started
    anew where nobody wanted that end. Raises what its start raises."""
    spare_address_space()
    started = threading.Event()

    def reconfigure() -> None:
        logs.reopen(log_file)
        started.wait()
        daemon.reconfigure()

    daemon.at_reconfigure = lambda: logs.follow_name(log_file)
    on_signals(
        {
            signal.SIGTERM: daemon.request_stop,
            signal.SIGINT: daemon.request_stop,
            signal.SIGHUP: reconfigure,
            signal.SIGUSR2: lambda: logs.reopen(log_file),
        }
    )
    try:
        daemon.start()
        started.set()
        served()
        return 0 if daemon.wait() else 1
    finally:
        daemon.stop()


def start_controller(application: Application, log_file: logs.LogFile | None) -> None:
    """Start it, and have it obey signals; a SIGHUP meanwhile is obeyed afterwards. Raises what its start raises.

    Until it lets clients in, SIGTERM ends it at once: nobody is owed an answer, and a long log need not be read first.
    """
    if needed := missing_address_space(CONTROLLER_BYTES, CONTROLLER_THREADS):
        from flurm.preparing import StartFailed

        raise StartFailed(
            f"the virtual memory limit is too low for this daemon: raise `ulimit -v` to {needed >> 10} or more"
        )
    spare_address_space()
    started = threading.Event()

    def reconfigure() -> None:
        logs.reopen(log_file)
        started.wait()
        if not application.is_ending:
            application.reconfigure()

    def reopen_logs() -> None:
        logs.reopen(log_file)
        application.reopen_node_log()

    def end_in_order() -> None:
        on_signals({each: partial(application.request_stop, each.name) for each in (signal.SIGTERM, signal.SIGINT)})

    application.before_clients = end_in_order
    application.at_reconfigure = lambda: logs.follow_name(log_file)
    on_signals({signal.SIGHUP: reconfigure})
    application.start()
    started.set()
    on_signals({signal.SIGUSR2: reopen_logs})


def address_of(application: Application) -> str:
    """Where a controller listens, as HOST:PORT."""
    host, port = application.listener.address
    return f"{bracketed(host)}:{port}"


def announce(application: Application, **more: object) -> str:
    """Log that a controller serves, or what it waits for; returns the latter, nothing where it serves."""
    where = {"cluster": application.config.cluster_name, "address": address_of(application), **more}
    if awaited := application.await_service():
        log.info("controller started but is not serving clients yet", waits_for=awaited, **where)
    else:
        log.info("controller is serving requests", **where)
    return awaited

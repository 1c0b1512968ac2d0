"""Signal handling and readiness reporting, shared by all commands that start a controller or node daemon."""

import signal
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import structlog

from flurm.cli.daemons import logs
from flurm.cli.daemons.daemon import install_signal_handlers
from flurm.config.records import bracket_ipv6
from flurm.portable.clock_steps import guard_timed_waits
from flurm.portable.kernel import required_address_space_limit, tune_malloc

if TYPE_CHECKING:  # Neither daemon imports the other's code.
    from flurm.app.application import Application
    from flurm.app.flurmd import NodeDaemon
    from flurm.app.login_daemon import LoginDaemon


CONTROLLER_BYTES, CONTROLLER_THREADS = 160 << 20, 44
"""The memory and thread count of a mostly idle controller. Each thread has a stack of `ulimit -s`."""

log = structlog.get_logger(__name__)


def serve_node(daemon: NodeDaemon, log_file: logs.LogFile | None, notify_ready: Callable[[], None]) -> int:
    """Start a node daemon, call `notify_ready`, and run until the daemon stops.

    Return 0 for a requested stop and 1 otherwise, so that the daemon gets restarted. Startup errors propagate.
    """
    from flurm.node import upgrade_requests as node_requests
    from flurm.trees.calls import reuse_buffers

    reuse_buffers()
    guard_timed_waits()
    started = threading.Event()

    def reconfigure() -> None:
        """Reopen the log on SIGHUP, and reload the node daemon's configuration once it has started."""
        logs.reopen(log_file)
        started.wait()
        daemon.reconfigure()

    daemon.before_reconfigure = lambda: logs.reopen_if_moved(log_file)
    install_signal_handlers(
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
        assert daemon.upgrades is not None
        install_signal_handlers({node_requests.SIGNAL: daemon.upgrades.serve_requests})
        notify_ready()
        is_orderly = daemon.wait()
        daemon.restart_if_due()
        return 0 if is_orderly else 1
    finally:
        daemon.stop()


def serve_login_host(daemon: LoginDaemon, log_file: logs.LogFile | None, notify_ready: Callable[[], None]) -> None:
    """Run the daemon of a login host until a signal stops it. Startup errors propagate."""
    install_signal_handlers(
        {
            signal.SIGTERM: daemon.stop_requested.set,
            signal.SIGINT: daemon.stop_requested.set,
            signal.SIGHUP: daemon.sync.poll_now,
            signal.SIGUSR2: lambda: logs.reopen(log_file),
        }
    )
    guard_timed_waits()
    daemon.run(notify_ready)


def start_controller(application: Application, log_file: logs.LogFile | None) -> None:
    """Start the controller and install its signal handlers. Startup errors propagate.

    A SIGHUP during startup is handled afterwards. Until clients are admitted, SIGTERM kills the process at once,
    because no reply is outstanding and replaying a long log need not finish.
    """
    if needed := required_address_space_limit(CONTROLLER_BYTES, CONTROLLER_THREADS):
        from flurm.app.startup import StartupError

        raise StartupError(
            f"the virtual memory limit is too low for this daemon: raise `ulimit -v` to {needed >> 10} or more"
        )
    tune_malloc()
    guard_timed_waits()
    started = threading.Event()

    def reconfigure() -> None:
        """Reopen the log on SIGHUP, and reconfigure the controller after startup unless it is stopping."""
        logs.reopen(log_file)
        started.wait()
        if not application.is_stopping:
            application.reconfigure()

    def reopen_logs() -> None:
        """Reopen the log files of the controller and its local node daemon, on SIGUSR2."""
        logs.reopen(log_file)
        application.reopen_node_log()

    def enable_graceful_shutdown() -> None:
        """Make SIGTERM and SIGINT request an orderly stop of the controller."""
        install_signal_handlers(
            {signum: partial(application.request_stop, signum.name) for signum in (signal.SIGTERM, signal.SIGINT)}
        )

    application.before_clients = enable_graceful_shutdown
    application.before_reconfigure = lambda: logs.reopen_if_moved(log_file)
    install_signal_handlers({signal.SIGHUP: reconfigure})
    application.start()
    started.set()
    install_signal_handlers({signal.SIGUSR2: reopen_logs})


def format_listen_address(application: Application) -> str:
    """Return the controller's listening address as HOST:PORT."""
    host, port = application.listener.address
    return f"{bracket_ipv6(host)}:{port}"


def log_readiness(application: Application, **extra: object) -> str:
    """Log whether the controller is serving. Return what it is waiting for, or "" if it is serving."""
    fields = {"cluster": application.config.cluster_name, "address": format_listen_address(application), **extra}
    if awaited := application.await_service():
        log.info("controller started but is not serving clients yet", waits_for=awaited, **fields)
    else:
        log.info("controller is serving requests", **fields)
    return awaited

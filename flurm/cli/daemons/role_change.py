"""Replaces the daemon of an automatic host with a controller or with a spare's flurmd (`flurm.app.spare_host`).

The process keeps its PID, so systemd or a container sees one daemon. It also keeps the MUNGE socket, at which the
commands of the host's users wait in the meantime.
"""

import contextlib
import os
import resource
import sys
from pathlib import Path
from typing import NoReturn

from flurm.app import controller_priority, spare_host
from flurm.config import Config
from flurm.node.daemon_startup import LOG_FILE
from flurm.portable import trusted_paths
from flurm.upgrade import handover
from flurm.upgrade.catalog import running_directory
from flurm.util import inherited_fds, systemd

_CONTROLLER_LOG = "flurm.log"
_STARTED_FROM = running_directory()


def become_controller(config: Config) -> NoReturn:
    """Continue as a controller after a spare's flurmd has stopped. Raises OSError or StorageError."""
    spare_host.promote(config.state_dir)
    _switch_log(Path(config.log_dir), LOG_FILE, _CONTROLLER_LOG)
    _execute(config, "flurm.cli.main", "foreground")


def demote(config: Config) -> NoReturn:
    """Set the state of a stopped controller aside, and continue as flurmd. Raises OSError or StorageError."""
    spare_host.set_state_aside(config.state_dir)
    become_spare(config)


def become_spare(config: Config) -> NoReturn:
    """Continue as flurmd. No controller may be running on this host. Raises OSError or StorageError."""
    _switch_log(Path(config.log_dir), _CONTROLLER_LOG, LOG_FILE)
    controller_priority.reset(os.getpid())
    _execute(config, "flurm.cli.flurmd", "--foreground", "--replace")


def _switch_log(directory: Path, own: str, other: str) -> None:
    """Send the output to the other daemon's log file if it now goes to this one's."""
    with contextlib.suppress(OSError):  # The daemon keeps its present log.
        if os.path.samestat(os.fstat(2), (directory / own).stat()):
            fd = trusted_paths.open_log(directory / other)
            os.dup2(fd, 1)
            os.dup2(fd, 2)
            os.close(fd)


def _execute(config: Config, *program: str) -> NoReturn:
    systemd.relax_watchdog()
    environment = systemd.exec_environment() | inherited_fds.successor_environment()
    installed = Path(handover.received.installed) if handover.received else _STARTED_FROM
    if (directory := running_directory()) != installed:  # An upgrade must outlast the change.
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, (str(directory), environment.get("PYTHONPATH"))))
    if handover.invocation is not None:  # Jobs inherit this limit.
        resource.setrlimit(resource.RLIMIT_NOFILE, handover.invocation.nofile_limits)
    os.execve(sys.executable, [sys.executable, "-P", "-m", *program, "--config", str(config.source)], environment)  # noqa: S606

"""An automatic host's side of voter placement (`flurm.raft.placement`).

The host has the files of a controller with an embedded node. Its daemon is that controller while the leader wants it
as a member, and otherwise a plain flurmd. Each of the two asks the leader, and replaces itself with the other
(`flurm.cli.daemons.role_change`). Jobs survive that as they do any restart.

`SPARE_FILE` marks a host without a Raft log as a spare (`flurm.config.directories.is_spare`). A controller that becomes
a spare moves its state aside, so every new member starts with empty storage and cannot bring a foreign log.
"""

import shutil
import threading
import time
from collections.abc import Callable
from pathlib import Path

import structlog
import tomlkit

from flurm.bridge.cluster_config import MIN_POLL_INTERVAL_S
from flurm.config import Config, ConfigError
from flurm.config.directories import SPARE_FILE
from flurm.controller.join.automatic_hosts import ask_assignment
from flurm.controller.join.certificates import keep_renewing
from flurm.controller.join.client import JoinError
from flurm.raft import placement
from flurm.raft.records import Status
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically
from flurm.util.disk_sync import sync_directory
from flurm.util.supervised_threads import ServiceThread

FORMER_STATE = "former-controller"
"""The subdirectory with the state from the last time that the host was a member."""
CONTROLLER_STATE = ("raft", "snapshots", "blobs", "code", "accounting", "restored-history", "checkpoint")
"""The log comes first, because the host is a spare as soon as that is gone."""
PAUSE_S = 600.0

log = structlog.get_logger(__name__)


def mark_spare(state_dir: str, pause_reason: str = "") -> None:
    """Make a host without a log a spare. With a reason, it starts no controller for a while. Raises StorageError."""
    write_atomically(Path(state_dir, SPARE_FILE), [pause_reason.encode()], 0o644)


def _is_paused(state_dir: str) -> bool:
    info = Path(state_dir, SPARE_FILE).stat()
    return info.st_size > 0 and abs(time.time() - info.st_mtime) < PAUSE_S


def prepare_demotion(config: Config, pause_reason: str = "") -> None:
    """Make the writes that a controller needs to become a spare, which do not affect it yet.

    Raises OSError or StorageError.
    """
    former = Path(config.state_dir, FORMER_STATE)
    shutil.rmtree(former, ignore_errors=True)
    former.mkdir(0o700)
    if config.raft_bootstrap and config.source:  # The first host must never found a second cluster.
        path = Path(config.source)
        document = tomlkit.parse(path.read_text())
        document.setdefault("flurm", {})["raft_bootstrap"] = False
        write_atomically(path, [tomlkit.dumps(document).encode()], path.stat().st_mode & 0o777)
    mark_spare(config.state_dir, pause_reason)


def set_state_aside(state_dir: str) -> None:
    """Move what a stopped controller has stored to `FORMER_STATE`. Raises OSError or StorageError."""
    directory = Path(state_dir)
    for name in CONTROLLER_STATE:
        if (directory / name).exists():
            (directory / FORMER_STATE).mkdir(0o700, exist_ok=True)
            shutil.rmtree(directory / FORMER_STATE / name, ignore_errors=True)
            (directory / name).rename(directory / FORMER_STATE / name)
            sync_directory(directory)


def promote(state_dir: str) -> None:
    """Make a spare's next daemon a controller with empty storage. Raises OSError or StorageError."""
    if not Path(state_dir, "raft").exists():  # Otherwise an administrator has just restored a backup here.
        set_state_aside(state_dir)  # A power failure may have interrupted the last demotion.
    Path(state_dir, SPARE_FILE).unlink()


def watch_as_spare(config: Callable[[], Config], stopped: threading.Event, on_needed: Callable[[], None]) -> None:
    """Offer this host to the leader in the background, and call `on_needed` once it must run a controller."""

    def poll() -> float | None:
        if _is_paused(config().state_dir):
            return MIN_POLL_INTERVAL_S / 4
        if not (assignment := ask_assignment(config(), offers_itself=True)).is_needed:
            return assignment.interval_s
        log.info("the cluster needs this host as a controller")
        on_needed()
        return None

    _start_polling(poll, stopped)
    ServiceThread("renews the TLS certificates", lambda: keep_renewing(config(), stopped)).start()


def watch_as_controller(
    config: Callable[[], Config],
    stopped: threading.Event,
    idle_status: Callable[[], Status | None],
    on_unneeded: Callable[[], None],
) -> None:
    """Call `on_unneeded` once this controller can become a spare. `idle_status` is None while it serves clients."""

    def poll() -> float | None:
        if idle_status() is None:
            return MIN_POLL_INTERVAL_S
        assignment = ask_assignment(config(), offers_itself=False)
        own = idle_status()
        if not (
            own and placement.may_discard_storage(own, assignment.term, assignment.last_index, assignment.is_needed)
        ):
            return assignment.interval_s
        prepare_demotion(config())
        on_unneeded()
        return None

    _start_polling(poll, stopped)


def _start_polling(poll: Callable[[], float | None], stopped: threading.Event) -> None:
    """Call `poll` after each delay that it returns, until that is None. Log each new failure."""

    def run() -> None:
        delay_s: float | None = MIN_POLL_INTERVAL_S / 4
        problem = ""
        while delay_s is not None and not stopped.wait(delay_s):
            try:
                delay_s, problem = poll(), ""
            except (JoinError, ConfigError, StorageError, OSError) as error:
                if str(error) != problem:
                    log.warning("cannot learn whether this host should run a controller", reason=str(error))
                delay_s, problem = MIN_POLL_INTERVAL_S, str(error)

    ServiceThread("asks the leader whether this host should run a controller", run).start()

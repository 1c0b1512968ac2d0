"""Writing the applied state to disk as a Raft snapshot.

The state manager does this at intervals. A controller also does it when it stops and before it loads another release,
so that the next release starts from the state itself and does not have to derive it from the log.
"""

import msgspec
import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.published import PublishedState
from flurm.core import snapshot
from flurm.storage.errors import StorageError
from flurm.util.threads import run_in_thread
from flurm.util.throttle import yielding

TIMEOUT_S = 20.0

log = structlog.get_logger(__name__)


def write_snapshot(env: BaseEnvironment, applied: PublishedState) -> None:
    """Write a snapshot and compact the log. This blocks on the disk. Raises StorageError, OSError."""
    for outbox in env.outboxes:
        outbox.save(applied.index)
    content = yielding(snapshot.dump_chunks(applied.cluster), every=1)
    env.store.take_snapshot(applied.index, applied.term, content, env.published.log_writer, applied.configuration)


def without_initial_members(env: BaseEnvironment, applied: PublishedState) -> PublishedState:
    """Leave out a membership that only the configuration file has, where the operator may yet correct an address."""
    is_initial = env.published.consensus is not None and not env.published.consensus.has_stored_members
    return msgspec.structs.replace(applied, configuration=None) if is_initial else applied


def snapshot_now(env: BaseEnvironment, *, is_stopped: bool = False) -> None:
    """Write a snapshot of the current state, unless there is one already or the state has diverged.

    A failure is only logged. The log still holds everything, and a full or frozen disk must not prevent a stop or an
    upgrade. `is_stopped` says that the supervision tree has ended, and with it the writer that would compact the log.
    """

    def write() -> None:
        """Write the snapshot if one is needed, and compact the log if its writer has stopped."""
        applied = env.published.applied
        if env.published.is_diverged or applied.index <= env.store.snapshots.newest_index():
            return
        write_snapshot(env, without_initial_members(env, applied))
        log.info("cluster state snapshot taken", index=applied.index)
        if is_stopped and env.published.log_writer is None:
            env.store.segments.truncate_prefix(env.store.snapshots.oldest_index())

    try:
        run_in_thread("takes a snapshot", write).result(TIMEOUT_S)
    except TimeoutError:
        log.error("cluster state snapshot timed out; the next start replays the log", timeout_s=TIMEOUT_S)
    except Exception as error:
        is_bug = not isinstance(error, StorageError | OSError)
        log.error("cluster state snapshot failed; the next start replays the log", reason=str(error), exc_info=is_bug)

"""One round of copying a job's directory. It runs on a thread of flurmd, and `watcher` reads the files."""

import contextlib
import errno
import json
import os
import posixpath
import socket
import time
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

import msgspec

from flurm.node import job_directory, output_records, processes, spool
from flurm.node.copies import durability, peers, states, watcher
from flurm.node.copies.ledger import RETRY_DELAY_S, Round
from flurm.node.copies.states import DirectoryCopy, Ending
from flurm.node.copies.watcher import Outcome, receive_frame, send_frame
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S
from flurm.node.stepd.instant_freeze import FrozenSteps, notify_step
from flurm.node.user_file_ops import WATCH_OP
from flurm.otp import OtpError
from flurm.trees import messages as operations
from flurm.trees.calls import CopyError, Pipeline
from flurm.trees.instants.capture import TOO_LARGE
from flurm.trees.messages import Commit, Open, decode, encode
from flurm.util.terminal_text import sanitize_text
from protocol.job_copies import Holder, directory_copy_name
from protocol.job_directory import marker_text

LOOK_INTERVAL_S, UNFILLED_DELAY_S, ERROR_DELAY_S = 1.0, 0.3, 10.0
MAX_NAMED = 3
_ForHolder = (
    operations.StoreRead | operations.Missing | operations.Reserve | operations.Put | operations.Discard | Commit
)
_FromWatcher = _ForHolder | watcher.ListProcesses | watcher.Freeze | watcher.Thaw | Outcome


class DirectorySender:
    """The connection to the watcher of one run's directory. Any thread may call all methods but `run_round`."""

    def __init__(self, system: NodeSystem, copy: DirectoryCopy) -> None:
        """Prepare to start the watcher at the first round."""
        self._system, self._spool_dir, self._job_id = system, Path(system.env.settings.spool_dir), copy.job_id
        self._channels: tuple[socket.socket, socket.socket] | None = None
        """The connections for rounds and for the run's ending."""
        self._ending, self._is_closed, self._last_holder = copy.ending, False, ""
        self._frozen: FrozenSteps | None = None
        self._named: set[str] = set()
        """The files that the job's output has named as left out."""

    def close(self) -> None:
        """End the watcher and the round in progress."""
        self._is_closed = True
        self._disconnect()

    def conclude(self, ending: Ending) -> None:
        """Tell the watcher how the run has ended."""
        self._ending = ending
        if channels := self._channels:
            with contextlib.suppress(OSError):  # The next round starts another watcher.
                send_frame(channels[1], msgspec.json.encode(ending))

    def forget_holder(self) -> None:
        """Make a generation even if the directory has not changed. The holder repeats its request until it has one."""
        self._last_holder = ""

    def run_round(self, copy: DirectoryCopy, holder: Holder | None) -> Round:
        """Look at the directory, and copy it if the moment is right."""
        try:
            if (record := job_directory.load_record(self._spool_dir, copy.name)) is None:
                return Round(copy, states.Deleted())
            return self._run_round(copy, record, holder)
        except CopyError as error:
            assert holder is not None
            return failed_round(copy, holder, error)
        except (OSError, OtpError, ValueError) as error:
            self._disconnect()
            return Round(copy, states.Failed(getattr(error, "strerror", None) or str(error)), ERROR_DELAY_S)
        finally:
            self._thaw()

    def _run_round(self, copy: DirectoryCopy, record: dict[str, Any], holder: Holder | None) -> Round:
        outputs = output_paths(self._spool_dir, copy, record["path"])
        if self._channels is None:
            self._connect(watcher_request(copy, record, outputs))
        # The first run starts with an empty generation, so that the next can start elsewhere even if it gets no other.
        is_beginning = not (copy.is_filled or copy.run or (copy.ending and copy.ending.is_clean))
        labels = describe_run(copy, self._system.env.settings.node_name, outputs)
        has_succeeded = copy.ending is not None and copy.ending.is_clean
        commit = Commit(
            [], copy.run, labels | {"is_final": bool(copy.ending)}, previous="drop" if has_succeeded else "replace"
        )
        is_ready = holder is not None and not is_beginning and bool(copy.is_filled or copy.ending)
        look = watcher.Look(
            commit if is_ready else None,
            is_ready and holder is not None and holder.name != self._last_holder,
            copy.ending,
        )
        with contextlib.ExitStack() as stack:
            connect = cache(partial(self._open_copy, stack, copy, holder, Open(record["user"], copy.run, labels)))
            outcome = self._ask(look, connect)
            if outcome.state != "filled":
                return unfilled_round(copy, is_shared=outcome.state == "shared")
            if holder and is_beginning:
                head = connect()(Commit([], copy.run, labels | {"is_final": False}))
                return Round(copy, states.Committed(holder.name, head.generation, time.time()))
        if outcome.problem:
            return Round(copy, states.Failed(outcome.problem), ERROR_DELAY_S)
        if holder is None or not is_ready:
            looked = states.Looked(
                outcome.behind_s, outcome.saving, None if holder else copy.problem or peers.NO_HOLDER
            )
            return Round(copy, looked, 0 if holder else LOOK_INTERVAL_S)
        if outcome.holder_error:
            return failed_round(copy, holder, CopyError(*outcome.holder_error), outcome.behind_s)
        self._last_holder = holder.name
        if outcome.generation is None:
            return Round(copy, states.Looked(outcome.behind_s, outcome.saving), LOOK_INTERVAL_S)
        self._name_in_output(outcome.omitted)
        problem = "; ".join(
            f"the copy lacks {path}: {reason}" for path, reason in list(outcome.omitted.items())[:MAX_NAMED]
        )
        committed = states.Committed(holder.name, outcome.generation, time.time() - outcome.age_s, copy.ending, problem)
        return Round(copy, committed, LOOK_INTERVAL_S)

    def _open_copy(
        self, stack: contextlib.ExitStack, copy: DirectoryCopy, holder: Holder | None, request: Open
    ) -> Pipeline:
        if holder is None or self._is_closed:
            raise ConnectionAbortedError
        name, signer = directory_copy_name(copy.name, copy.rank), self._system.env.authority.signer
        call = stack.enter_context(Pipeline(peers.exchange_with((holder.host, holder.port), signer, name)))
        call(request)
        return call

    def _ask(self, look: watcher.Look, connect: Callable[[], Pipeline]) -> Outcome:
        """Have the watcher perform a round, and serve its requests. Raises OSError or ValueError."""
        if (channels := self._channels) is None:
            raise ConnectionResetError
        send_frame(channels[0], encode(look))
        while not isinstance(request := decode(receive_frame(channels[0]), _FromWatcher), Outcome):
            if self._is_closed:
                raise ConnectionAbortedError
            try:
                reply = encode(connect()(request) if isinstance(request, _ForHolder) else self._control(request))
            except CopyError as error:
                reply = error.encode()
            send_frame(channels[0], reply)
        return request

    def _control(self, request: watcher.ListProcesses | watcher.Freeze | watcher.Thaw) -> object:
        if isinstance(request, watcher.Thaw):
            return watcher.Answer(self._thaw())
        steps = spool.list_running_steps(self._spool_dir, self._job_id)
        if isinstance(request, watcher.ListProcesses):
            return watcher.Pids(
                [int(pid) for started in steps.values() for pid in processes.descendants(started["manager_pid"])]
            )
        # A stepd of release 0.4.0 would report the unknown command in the job's output.
        if self._frozen is None and all(started.get("can_freeze") for started in steps.values()):
            self._frozen = FrozenSteps(steps)
        return watcher.Answer(self._frozen is not None)

    def _thaw(self) -> bool:
        frozen, self._frozen = self._frozen, None
        return frozen is not None and frozen.thaw()

    def _name_in_output(self, omitted: dict[str, str]) -> None:
        if new := [path for path, reason in omitted.items() if reason == TOO_LARGE and path not in self._named][
            :MAX_NAMED
        ]:
            self._named.update(omitted)
            text = sanitize_text(f"the second copy of the job's directory lacks {', '.join(new)}: {TOO_LARGE}")
            for directory in list(spool.list_running_steps(self._spool_dir, self._job_id))[:1]:
                notify_step(directory, text)

    def _connect(self, request: dict[str, Any]) -> None:
        durability.secure(self._spool_dir)
        (channel, child_channel), (endings, child_endings) = socket.socketpair(), socket.socketpair()
        self._channels, self._last_holder = (channel, endings), ""
        with child_channel, child_endings:
            start = m.SendToZygote(
                json.dumps(request | {"do": WATCH_OP}), (child_endings.fileno(), child_channel.fileno())
            )
            if self._is_closed or not self._system.call(m.STEPS, start, CALL_TIMEOUT_S):
                raise OSError(errno.EAGAIN, "cannot start the process that reads the directory")
        if self._ending:
            self.conclude(self._ending)

    def _disconnect(self) -> None:
        channels, self._channels = self._channels, None
        for channel in channels or ():
            with contextlib.suppress(OSError):
                channel.shutdown(socket.SHUT_RDWR)
            channel.close()


def output_paths(spool_dir: Path, copy: DirectoryCopy, root: str) -> list[str]:
    """Return the paths in the directory to which the job's script writes its output."""
    if (paths := output_records.load_paths(spool_dir, copy.job_id)) is None:
        return []
    absolute = {posixpath.join(paths["work_dir"], paths[name] or os.devnull) for name in ("stdout", "stderr")}
    relative = (posixpath.relpath(path, root) for path in absolute)
    return sorted(path for path in relative if not path.startswith("../"))


def watcher_request(copy: DirectoryCopy, record: dict[str, Any], outputs: list[str]) -> dict[str, Any]:
    """Return what a `Watcher` needs, given the spool's record of the directory."""
    return record | {"run": copy.run, "marker": marker_text(copy.digest, copy.run).decode(), "outputs": outputs}


def describe_run(copy: DirectoryCopy, node: str, outputs: list[str]) -> dict[str, Any]:
    """Return the labels of a copy."""
    return {"job_id": copy.job_id, "node": node, "run": copy.run, "outputs": outputs}


def failed_round(copy: DirectoryCopy, holder: Holder, error: CopyError, behind_s: float = 0) -> Round:
    """Return the result of a round in which the holder has failed."""
    looked = states.Looked(behind_s, problem=f"cannot copy to {holder.name}: {error}")
    return Round(copy, looked, RETRY_DELAY_S, holder.name, error.number)


def unfilled_round(copy: DirectoryCopy, *, is_shared: bool) -> Round:
    """Return the result of a round that has found no directory to copy."""
    return Round(
        copy, states.Shared() if is_shared else states.Absent(), LOOK_INTERVAL_S if copy.is_filled else UNFILLED_DELAY_S
    )

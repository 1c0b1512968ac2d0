"""One round of copying a job's directory. It runs on a thread of flurmd, and `watcher` reads the files."""

import contextlib
import os
import posixpath
import time
from functools import cache, partial
from pathlib import Path
from typing import Any

from flurm.node import job_directory, output_records, spool
from flurm.node.copies import durability, peers, states, watcher
from flurm.node.copies.ledger import RETRY_DELAY_S, Round
from flurm.node.copies.states import DirectoryCopy
from flurm.node.copies.watcher_link import WatcherLink
from flurm.node.daemon.environment import NodeSystem
from flurm.node.stepd.instant_freeze import notify_step
from flurm.otp import OtpError
from flurm.trees.calls import CopyError, Pipeline
from flurm.trees.instants.capture import TOO_LARGE
from flurm.trees.messages import Commit, Open
from flurm.util.terminal_text import sanitize_text
from protocol.job_copies import Holder, directory_copy_name
from protocol.job_directory import marker_text

LOOK_INTERVAL_S, UNFILLED_DELAY_S, ERROR_DELAY_S = 1.0, 0.3, 10.0
MAX_NAMED = 3


class DirectorySender:
    """The sender of one run's directory. Any thread may call all methods but `run_round`."""

    def __init__(self, system: NodeSystem, copy: DirectoryCopy) -> None:
        """Prepare to start the watcher at the first round."""
        self._system, self._spool_dir, self._job_id = system, Path(system.env.settings.spool_dir), copy.job_id
        self._watcher, self._last_holder = WatcherLink(system, copy.job_id), ""
        self.close = self._watcher.close
        self._named: set[str] = set()
        """The files that the job's output has named as left out."""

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
            self._watcher.disconnect()
            return Round(copy, states.Failed(getattr(error, "strerror", None) or str(error)), ERROR_DELAY_S)

    def _run_round(self, copy: DirectoryCopy, record: dict[str, Any], holder: Holder | None) -> Round:
        outputs = output_paths(self._spool_dir, copy.job_id, record["path"])
        if not self._watcher.is_connected:
            durability.secure(self._spool_dir)
            self._last_holder = ""
            self._watcher.start(watcher_request(copy, record, outputs))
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
            outcome = self._watcher.ask(look, connect)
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
        if holder is None or self._watcher.is_closed:
            raise ConnectionAbortedError
        name, signer = directory_copy_name(copy.name, copy.rank), self._system.env.authority.signer
        call = stack.enter_context(Pipeline(peers.exchange_with((holder.host, holder.port), signer, name)))
        call(request)
        return call

    def _name_in_output(self, omitted: dict[str, str]) -> None:
        if new := [path for path, reason in omitted.items() if reason == TOO_LARGE and path not in self._named]:
            self._named.update(omitted)
            text = sanitize_text(
                f"the second copy of the job's directory lacks {', '.join(new[:MAX_NAMED])}: {TOO_LARGE}"
            )
            for directory in list(spool.list_running_steps(self._spool_dir, self._job_id))[:1]:
                notify_step(directory, text)


def output_paths(spool_dir: Path, job_id: int, root: str) -> list[str]:
    """Return the paths in the directory to which the job's script writes its output."""
    if (paths := output_records.load_paths(spool_dir, job_id)) is None:
        return []
    absolute = {posixpath.join(paths["work_dir"], paths[name] or os.devnull) for name in ("stdout", "stderr")}
    relative = (posixpath.relpath(path, root) for path in absolute)
    return sorted(path for path in relative if not path.startswith("../"))


def watcher_request(copy: DirectoryCopy, record: dict[str, Any], outputs: list[str]) -> dict[str, Any]:
    """Return what a `Watcher` needs, given the spool's record of the directory."""
    marker = marker_text(copy.digest, copy.run).decode()
    return record | {"run": copy.run, "marker": marker, "was_filled": copy.is_filled, "outputs": outputs}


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

"""The sync of a job's directory and the verdict on its last save, before a stepd reports the end of its step.

The guarantee is that a job is COMPLETED only once its files, its output and the node's records of both are on disk. If
the power fails first, the spool has no result, so the run counts as lost. A child process syncs the files as the user.
It then judges a run that has failed or was stopped, so that every reader finds the verdict.
"""

import contextlib
import errno
import os
import signal
import stat
import sys
import time
from collections.abc import Iterable
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict

from flurm.node import job_directory, output_records, spool
from flurm.node.copies import durability
from flurm.node.event_loop import EventLoop
from flurm.node.stepd.control_socket import ControlServer
from flurm.node.stepd.probe import Probe
from flurm.portable.files import start_writeback, sync_file_system
from flurm.trees.instants.verdict import Judgement, RunEnd
from flurm.trees.listing import DIRECTORY, FILE
from flurm.trees.walking import Tree
from flurm.unpacking import submission_files, verdict_records
from flurm.util.terminal_text import sanitize_text
from protocol.job_directory import MARKER_NAME, RESTORING, UNPACKING

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

TIMEOUT_S, REPORT_AFTER_S = 600.0, 0.5
"""How long a sync may take, and after how long the controller is told to stop the job's clock."""
MAX_SYNCED_ONE_BY_ONE = 64
"""For more files, one sync of the file system is faster, although it also waits for other jobs' data."""
SYNC_FAILED = os.EX_IOERR
MAX_NAMED = 3
_CANNOT_SYNC = (errno.EINVAL, errno.EROFS, errno.ENOTSUP, errno.EBADF)


class Settled(TypedDict, total=False):
    """Why a job's files could not be synced, and what to say about them."""

    error: str
    notice: str
    """The line for the job's output that says whether the run has saved."""


def find_directory(plan: StepPlan) -> Path | None:
    """Return the directory of a step's job, on a cluster without a slurm.conf."""
    code = plan.get("run", {}).get("code")
    return Path(code["directory"]) if code and plan.get("programs", {}).get("requires_work_dir") else None


def await_settled(
    plan: StepPlan,
    spool_dir: Path,
    end: RunEnd | None,
    stopped_s: float | None,
    probe: Probe,
    loop: EventLoop,
    control: ControlServer,
) -> Settled:
    """Have a child sync and judge a job's directory. `end` is None after a success that no stop has preceded."""
    directory, results, started_s = Path(plan["run"]["code"]["directory"]), list[Settled](), time.monotonic()
    probe.start(partial(_settle, plan, directory, end, stopped_s), results.append)
    while probe.is_running and (waited_s := time.monotonic() - started_s) < TIMEOUT_S:
        if waited_s >= REPORT_AFTER_S and "tasks" not in plan:
            control.publish({"event": "syncing", "run": plan["run"]["number"]})
        loop.run_once(int(REPORT_AFTER_S * 1000))
    if results:
        probe.reap()
    else:
        results.append({"error": "it has not finished in ten minutes" if probe.is_running else "the sync was killed"})
        probe.close()
    try:
        if error := results[0].get("error"):
            print(f"flurm stepd: {plan['name']}: cannot sync {directory}: {error}", file=sys.stderr, flush=True)
        elif not plan.get("is_first_node"):
            _record_synced(spool_dir, plan, directory)
    except OSError as problem:  # The files are safe, and only count as doubtful after a restart.
        print(f"flurm stepd: {plan['name']}: cannot sync the spool: {problem}", file=sys.stderr, flush=True)
    return results[0]


def _settle(plan: StepPlan, directory: Path, end: RunEnd | None, stopped_s: float | None) -> Settled:
    """Sync and judge a job's directory, as its user."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # Those for the step are not meant for this one.
    outputs, run, result = _list_outputs(plan), plan["run"]["number"], Settled()
    is_last = not plan.get("is_first_node")  # The script goes on after a step on its node, and syncs at its own end.
    try:
        if is_last:
            _sync_files(directory, outputs)
    except OSError as error:
        result["error"] = f"{sanitize_text(os.fsdecode(error.filename or directory))}: {error.strerror}"
    # A job may delete its directory or fill the disk. Without a record, its next run starts from the copy.
    with contextlib.suppress(OSError):
        if end is None and "error" not in result:
            verdict_records.record_success(directory, run)
        elif _is_filled(directory):
            end = _make_relative(end or RunEnd(deaths_s=[time.time()]), directory)
            logs = [os.path.relpath(path, directory) for path in outputs]
            judgement = verdict_records.judge_run(
                directory, run, end, logs, is_synced=is_last and "error" not in result
            )
            result["notice"] = describe(judgement, stopped_s)
    return result


def describe(judgement: Judgement, stopped_s: float | None) -> str:
    """Say whether a run that was stopped at some time has saved, and which files any run has left unfinished."""
    cut, saved = ", ".join(judgement.verdict.cut[:MAX_NAMED]), judgement.saved
    if cut:
        text = f"the run ended while it was saving {cut}, which is incomplete"
    elif stopped_s is None:
        return ""
    elif not saved:
        text = "the run stopped without saving"
    elif judgement.saved_s >= stopped_s:
        text = f"the run saved {saved} and stopped"
    else:
        text = f"the run stopped without saving; its last save is {saved}, {stopped_s - judgement.saved_s:.0f} s before"
    return sanitize_text(text)


def _record_synced(spool_dir: Path, plan: StepPlan, directory: Path) -> None:
    """Make the node's records of a job's directory and output durable, and note that its files are. Raises OSError."""
    lasting = output_records.record_names(plan["job_id"]).lasting
    for folder, name in ((job_directory.RECORDS_DIR, directory.name), (output_records.RECORDS_DIR, lasting)):
        with contextlib.suppress(FileNotFoundError):  # Only the first node has output.
            spool.make_durable(spool_dir / folder, name)
    durability.forget(spool_dir, directory.name)
    # Checked afterwards, because a step that is launched meanwhile relies on the record that it finds.
    if set(spool.list_unfinished_steps(spool_dir, plan["job_id"])) - {plan["name"]}:
        durability.note_launch(spool_dir, directory.name)
    durability.secure(spool_dir)


def _list_outputs(plan: StepPlan) -> list[Path]:
    tasks = plan["tasks"] if "tasks" in plan else [plan]
    paths = {task.get(stream) for task in tasks for stream in ("stdout", "stderr")}
    return [Path(plan["work_dir"], str(path)) for path in paths if path]


def _is_filled(directory: Path) -> bool:
    try:
        with open(os.open(directory / MARKER_NAME, os.O_RDONLY | os.O_NONBLOCK), "rb") as marker:
            return marker.read(256) not in (UNPACKING, RESTORING)
    except FileNotFoundError:  # The job has deleted it.
        return directory.is_dir()


def _make_relative(end: RunEnd, directory: Path) -> RunEnd:
    prefix = os.path.realpath(directory) + "/"
    inside = [path.removeprefix(prefix) for path in end.interrupted if path.startswith(prefix)]
    return RunEnd(end.started_s, end.deaths_s, end.kills_s, inside)


def _sync_files(directory: Path, outputs: Iterable[Path]) -> None:
    """Make a directory and some other files durable. Raises OSError."""
    paths = [*outputs, *{path.parent for path in outputs}]
    if directory.is_dir():
        entries = list(islice(Tree(str(directory)).walk(), MAX_SYNCED_ONE_BY_ONE))
        if len(entries) < MAX_SYNCED_ONE_BY_ONE:
            paths += [directory / entry.path for entry in entries if entry.kind in (FILE, DIRECTORY)]
            paths += [directory.parent, *filter(None, [submission_files.find(directory)])]
        else:
            sync_file_system(directory)
    with contextlib.ExitStack() as opened:
        fds = {}
        for path in paths:
            with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                if stat.S_IFMT(path.stat().st_mode) in (stat.S_IFREG, stat.S_IFDIR):  # Output may go to a device.
                    fds[path] = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
                    opened.callback(os.close, fds[path])
                    start_writeback(fds[path])  # All files then share one commit of the journal.
        for path, fd in fds.items():
            try:
                os.fsync(fd)
            except OSError as error:
                if error.errno not in _CANNOT_SYNC:
                    raise OSError(error.errno, error.strerror, path) from None

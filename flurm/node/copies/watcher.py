"""The process that follows one job's directory as the job's user (`flurm.trees.instants`). The zygote forks it.

It has no credentials, and talks only to flurmd. That sends a `Look`, serves the watcher's requests for the holder and
for the job's processes, and then gets the `Outcome`. It keeps what it has seen of the last saves in the
directory's watch record, for the verdict on the run.
"""

import contextlib
import errno
import gc
import os
import signal
import socket
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, cast

import msgspec
from msgspec.structs import replace

from flurm.node.copies.states import Ending
from flurm.node.event_loop import wait_readable
from flurm.node.process_setup import become_user, close_fds_except, reset_signals
from flurm.portable.files import is_on_network_file_system
from flurm.portable.kernel import trim_heap
from flurm.portable.sockets import receive_exactly
from flurm.trees.calls import MAX_MESSAGE_BYTES, Call, CopyError, direct, reuse_buffers
from flurm.trees.instants.follower import Follower
from flurm.trees.instants.verdict import Evidence, RunEnd
from flurm.trees.listing import Verdict, is_within
from flurm.trees.messages import Commit, Operation, decode, encode
from flurm.trees.walking import TEMP_PREFIX, Tree, is_venv_link
from flurm.unpacking import verdict_records
from flurm.unpacking.job_tree import load_originals, open_tree
from flurm.unpacking.watch_records import RecordFile, locate, read_run
from flurm.util.threads import background_thread
from protocol import job_directory as names
from protocol.request import Request

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import UserIdentity

NICENESS = 10
EVENT_DELAY_S, MAX_EVENT_DELAY_S, EVENT_CPU_SHARE = 0.02, 0.5, 0.02
EVIDENCE_INTERVAL_S = 2.0
_CLOSED = "the process that reads the directory has ended"


class Look(Operation, frozen=True):
    """The command for one round. Without a `commit`, there is nowhere to copy to."""

    commit: Commit | None
    is_new_holder: bool
    ending: Ending | None


class Outcome(Operation, frozen=True):
    """The result of a round."""

    state: Literal["unfilled", "shared", "filled", "cut"] = "filled"
    generation: int | None = None
    """The number of a new generation, which is 0 if its files may be torn."""
    age_s: float = 0
    behind_s: float = 0
    saving: str = ""
    omitted: dict[str, str] = {}
    problem: str = ""
    """Why the directory cannot be read."""
    holder_error: tuple[int, str] | None = None


class Pids(msgspec.Struct):
    """Some processes."""

    pids: list[int]


class Answer(msgspec.Struct):
    """Whether something has worked."""

    is_true: bool


class ListProcesses(Operation, Request[Pids], frozen=True):
    """Return the job's processes on this node."""


class Freeze(Operation, Request[Answer], frozen=True):
    """Freeze them for a moment, and say whether their steps can do that."""


class Thaw(Operation, Request[Answer], frozen=True):
    """Let them go on, and say whether they have stood still."""


def send_frame(channel: socket.socket, message: bytes) -> None:
    """Send a message with its length. Raises OSError."""
    channel.sendall(len(message).to_bytes(4))
    channel.sendall(message)


def receive_frame(channel: socket.socket) -> bytes:
    """Return the next message. Raises OSError, also at the end of the connection."""
    size = int.from_bytes(receive_exactly(channel, 4, _CLOSED))
    if size > MAX_MESSAGE_BYTES:
        raise OSError(errno.EMSGSIZE, os.strerror(errno.EMSGSIZE))
    return receive_exactly(channel, size, _CLOSED, socket.MSG_WAITALL)


def run_watcher(request: dict[str, Any], channel: socket.socket) -> None:
    """Become the user, and serve flurmd until it closes the connection. Call this in a dedicated process."""
    close_fds_except(channel.fileno())
    reset_signals()
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    os.nice(NICENESS)
    reuse_buffers()
    become_user(cast("UserIdentity", {"umask": 0o077} | request))
    gc.enable()

    def exchange(message: bytes) -> bytes:
        send_frame(channel, message)
        return receive_frame(channel)

    kind = PinWatcher if "pinned" in request else Watcher
    watcher = kind(request, direct(exchange))
    with contextlib.suppress(ConnectionError):
        while True:
            send_frame(channel, encode(watcher.look(decode(receive_frame(channel), Look))))


class Watcher:
    """The state of one directory between flurmd's commands. It is also the `Job` of its follower."""

    def __init__(self, request: dict[str, Any], call: Call) -> None:
        """Prepare for the directory `path` of a `run`, whose `marker` says that it is filled, and its `outputs`."""
        self._request, self._root, self._call = request, Path(request["path"]), call
        self._follower: Follower | None = None

    def look(self, command: Look) -> Outcome:
        """Perform one round."""
        try:
            if not self._is_filled():
                return Outcome("unfilled")
            follower = self._follower or self._start(command)
            return self._look(follower, command) if follower else Outcome("shared")
        except CopyError as error:
            return Outcome(holder_error=(error.number, str(error)))
        except ConnectionError:
            raise
        except OSError as error:
            return Outcome(problem=f"cannot read {error.filename or self._root}: {error.strerror}")

    def list_pids(self) -> list[int]:
        """Return the job's processes."""
        return self._call(ListProcesses()).pids

    def freeze(self) -> bool:
        """Have them frozen."""
        return self._call(Freeze()).is_true

    def thaw(self) -> bool:
        """Have them thawed."""
        return self._call(Thaw()).is_true

    def _is_filled(self) -> bool:
        was_filled = self._request["was_filled"] or self._follower is not None
        return is_filled(self._root, self._request["marker"].encode(), was_filled=was_filled)

    def _start(self, command: Look) -> Follower | None:
        if is_on_network_file_system(str(self._root)):
            return None
        self._record = RecordFile(self._root, self._request["run"])
        scratch, originals = locate(self._root, creates_parent=True).parent, load_originals(self._root)
        self._follower = Follower(open_tree(self._root), self, scratch, originals, self._request["outputs"])
        if command.ending is None:
            background_thread("reads events", partial(self._listen, self._follower)).start()
        return self._follower

    def _look(self, follower: Follower, command: Look) -> Outcome:
        head, request, ending = None, command.commit, command.ending
        if command.is_new_holder:
            follower.forget_holder()
        if ending and request:
            verdict = self._find_verdict(ending)
            labels = request.labels | {"verdict": msgspec.to_builtins(verdict)}
            head = follower.copy(
                self._call, replace(request, labels=labels, is_whole=not verdict.cut), has_stopped=True
            )
        elif not ending:
            is_due = follower.look()
            self._record.update(exempt=follower.list_exempt())
            if request and is_due:
                head = follower.copy(self._call, replace(request, labels=request.labels | {"verdict": None}))
        if head:
            trim_heap()
        since_s = follower.activity.behind_since_s
        return Outcome(
            generation=None if head is None else head.generation if head.remains is None else 0,
            age_s=follower.age_s,
            behind_s=0 if since_s is None else time.monotonic() - since_s,
            saving=next(iter(follower.list_saves()), ""),
            omitted=follower.omitted,
        )

    def _find_verdict(self, ending: Ending) -> Verdict:
        """Return the verdict of the run's stepd. If that has died, or is of release 0.5.0, judge the run now."""
        if verdict_records.read(self._root) or ending.is_clean:
            return verdict_records.read_verdict(self._root)
        if (known := verdict_records.read_verdict(self._root)).cut:
            return known
        deaths_s = [ending.time_s or time.time()] if ending.is_torn or ending.is_signaled else []
        run, outputs = self._request["run"], self._request["outputs"]
        return verdict_records.judge_run(
            self._root, run, RunEnd(time.time(), deaths_s), outputs, is_synced=False
        ).verdict

    def _listen(self, follower: Follower) -> None:
        """Read events as they come, so that their times are right, and record what they show of the saves."""
        while follower.activity.watches.is_complete:
            # The role of a file also changes with time.
            wait_readable(follower.activity.watches.fds, EVIDENCE_INTERVAL_S)
            cpu_s = time.thread_time()
            if evidence := follower.read_evidence():
                self._record.update(evidence=evidence)
            time.sleep(min(EVENT_DELAY_S + (time.thread_time() - cpu_s) / EVENT_CPU_SHARE, MAX_EVENT_DELAY_S))
        self._record.update(evidence=Evidence())


class PinWatcher(Watcher):
    """A watcher that makes one generation of the path `pinned`, beside the directory's own (`pins`)."""

    def _is_filled(self) -> bool:
        marker = _read_marker(self._root)
        if (run := names.run_in_marker(marker or b"")) is None:
            run = read_run(self._root)
        is_earlier = run is not None and run < self._request["run"]
        return not is_earlier and marker not in (b"", names.UNPACKING, names.RESTORING)

    def _start(self, command: Look) -> Follower | None:
        # Other hosts may write to shared storage unseen. Each of them would get the same files.
        if (is_shared := is_on_network_file_system(str(self._root))) and self._request["rank"]:
            return None
        self._path = path = Path(os.path.realpath(self._root / self._request["pinned"], strict=True))

        def is_left_out(inner: str) -> bool:
            is_own = inner.rpartition("/")[2] in names.OWN_NAMES or TEMP_PREFIX in inner or is_venv_link(tree, inner)
            return bool(inner) and (is_own or not is_within(inner, path.name))

        def rename(inner: str) -> str:
            return f"{real_root}/{inner}".removeprefix(f"{path.parent}/")

        tree, real_root = Tree(str(path.parent), is_left_out, crosses_mounts=True), os.path.realpath(self._root)
        originals = {rename(inner): version for inner, version in load_originals(self._root).items()}
        scratch, logs = locate(self._root, creates_parent=True).parent, [*map(rename, self._request["outputs"])]
        self._follower = Follower(tree, self, scratch, originals, logs)
        if is_shared:
            self._follower.activity.watches.close()
        self._follower.activity.recall_last_change()
        return self._follower

    def _look(self, follower: Follower, command: Look) -> Outcome:
        assert command.commit is not None
        record = None if self._request["knows_verdict"] else verdict_records.read(self._root)
        if record and record.is_synced and record.verdict.cut:  # The run has ended in the save that was awaited.
            return Outcome("cut")
        follower.look()
        head = follower.copy(self._call, replace(command.commit, labels={"top": self._path.name}))
        return Outcome(generation=head.generation if head else None, saving=next(iter(follower.list_saves()), ""))


def is_filled(root: Path, marker: bytes, *, was_filled: bool = False) -> bool:
    """Return whether a directory is that of the run with this marker. The job may have deleted or overwritten it.

    A filled directory is reported as the job's newest, after which the unpacker no longer restores the copy into it.
    """
    if (text := _read_marker(root)) is None:
        if not (root.is_dir() and any(root.iterdir())):
            return False
        text = _read_marker(root)  # The unpacker may have begun meanwhile.
    if text in (b"", names.UNPACKING, names.RESTORING) or names.run_in_marker(text or b"") is not None:
        return text == marker
    run = names.run_in_marker(marker)
    return was_filled or not run or read_run(root) == run  # Otherwise an earlier run has destroyed the marker.


def _read_marker(root: Path) -> bytes | None:
    try:
        with open(os.open(root / names.MARKER_NAME, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            return file.read(256) or b""
    except FileNotFoundError:
        return None

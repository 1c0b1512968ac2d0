"""The process that follows one job's directory as the job's user (`flurm.trees.instants`). The zygote forks it.

It has no credentials, and talks only to flurmd. That sends a `Look`, serves the watcher's requests for the holder and
for the job's processes, and then gets the `Outcome`. The run's `Ending` comes on a second connection, because the next
run waits for the verdict on it even while a large file is being sent.
"""

import contextlib
import errno
import gc
import json
import os
import signal
import socket
import threading
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, cast

import msgspec
from msgspec.structs import replace

from flurm.node.copies.states import Ending
from flurm.node.event_loop import wait_readable
from flurm.node.process_setup import become_user, close_fds_except, reset_signals
from flurm.portable.files import is_on_network_file_system, list_mount_points
from flurm.portable.kernel import trim_heap
from flurm.portable.sockets import receive_exactly
from flurm.trees.calls import MAX_MESSAGE_BYTES, Call, CopyError, direct, reuse_buffers
from flurm.trees.instants.follower import Follower
from flurm.trees.instants.saves import Stop
from flurm.trees.listing import OMITTED, is_within
from flurm.trees.live import is_venv_link
from flurm.trees.messages import Commit, Operation, decode, encode
from flurm.trees.source import TEMP_PREFIX
from flurm.trees.walking import Tree
from flurm.unpacking import submission_files
from flurm.unpacking.watch_records import RecordFile, locate, read_run
from flurm.util.threads import background_thread
from protocol import job_directory as names
from protocol.request import Request

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import UserIdentity

NICENESS = 10
EVENT_DELAY_S, EVENT_CPU_SHARE = 0.02, 0.02
_CLOSED = "the process that reads the directory has ended"


class Look(Operation, frozen=True):
    """The command for one round. Without a `commit`, there is nowhere to copy to."""

    commit: Commit | None
    is_new_holder: bool
    ending: Ending | None


class Outcome(Operation, frozen=True):
    """The result of a round."""

    state: Literal["unfilled", "shared", "filled"] = "filled"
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


def run_watcher(request: dict[str, Any], ending_fd: int, channel: socket.socket) -> None:
    """Become the user, and serve flurmd until it closes the connection. Call this in a dedicated process."""
    close_fds_except(ending_fd, channel.fileno())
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
    watcher = kind(request, direct(exchange), socket.socket(fileno=ending_fd))
    with contextlib.suppress(ConnectionError):
        while True:
            send_frame(channel, encode(watcher.look(decode(receive_frame(channel), Look))))
    watcher.await_verdict()


class Watcher:
    """The state of one directory between flurmd's commands. It is also the `Job` of its follower."""

    def __init__(self, request: dict[str, Any], call: Call, endings: socket.socket) -> None:
        """Prepare for the directory `path` of a `run`, whose `marker` says that it is filled, and its `outputs`."""
        self._request, self._root, self._call, self._endings = request, Path(request["path"]), call, endings
        self._follower: Follower | None = None
        self._was_watching = False
        self._thread: threading.Thread | None = None

    def await_verdict(self) -> None:
        """Wait until the ending has been judged, or flurmd has gone without reporting one."""
        if self._thread:
            self._thread.join()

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
        self._record, self._was_watching = RecordFile(self._root, self._request["run"]), command.ending is None
        scratch, originals = locate(self._root).parent, load_originals(self._root)
        self._follower = Follower(open_tree(self._root), self, scratch, originals, self._request["outputs"])
        self._thread = background_thread("reads events", partial(self._listen, self._follower))
        self._thread.start()
        return self._follower

    def _look(self, follower: Follower, command: Look) -> Outcome:
        head, request, ending = None, command.commit, command.ending
        if command.is_new_holder:
            follower.forget_holder()
        if ending and request:
            self.await_verdict()
            request = replace(request, is_whole=not (ending.is_torn or self._record.record.cut))
            head = follower.copy(self._call, request, has_stopped=True)
        elif not ending:
            is_due = follower.look()
            self._record.update(exempt=follower.list_exempt())
            head = follower.copy(self._call, request) if request and is_due else None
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

    def _listen(self, follower: Follower) -> None:
        """Read events as they come, so that their times are right, until the run ends."""
        try:
            while self._endings.fileno() not in wait_readable(
                [self._endings.fileno(), *follower.activity.watches.fds], None
            ):
                cpu_s = time.thread_time()
                follower.read_events()
                wait_readable(
                    [self._endings.fileno()], min(EVENT_DELAY_S + (time.thread_time() - cpu_s) / EVENT_CPU_SHARE, 0.5)
                )
            ending = msgspec.json.decode(receive_frame(self._endings), type=Ending)
            cut = "" if ending.is_clean or ending.is_torn else follower.find_cut(_to_stop(ending), self._was_watching)
            self._record.update(exempt=[], cut=cut if self._was_watching else self._record.record.cut or cut)
        except ConnectionError:
            pass  # flurmd is stopping, and its successor starts another watcher.
        finally:
            self._record.unlock()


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
        follower.look()
        head = follower.copy(self._call, replace(command.commit, labels={"top": self._path.name}))
        return Outcome(generation=head.generation if head else None, saving=next(iter(follower.list_saves()), ""))


def _to_stop(ending: Ending) -> Stop:
    offset_s = time.monotonic() - time.time()
    times = {name: time_s + offset_s for name, time_s in ({"exited_s": ending.time_s} | ending.stop_times).items()}
    terminated_s = times.get("terminated_s")
    if terminated_s is not None and terminated_s > times["exited_s"]:  # It had failed by itself.
        terminated_s = None
    return Stop(times["exited_s"], ending.is_signaled, terminated_s, times.get("killed_s"))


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


def open_tree(root: Path) -> Tree:
    """Return what the copy of a job's directory consists of. Raises OSError."""
    prefix = os.path.realpath(root) + "/"
    mounts = (point.removeprefix(prefix) for point in map(os.fsdecode, list_mount_points()) if point.startswith(prefix))
    left_out, attached = {names.ORIGINALS_NAME, names.EARLIER_NAME, names.SUBMISSION_NAME, *mounts}, {}
    with contextlib.suppress(OSError):  # The job's files matter more, and `flurm rerun` says if this one is missing.
        if submission := submission_files.find(root):
            attached[names.SUBMISSION_NAME] = str(submission)
            left_out.remove(names.SUBMISSION_NAME)

    def is_left_out(path: str) -> bool:
        return path in left_out or TEMP_PREFIX in path or is_venv_link(tree, path)

    tree = Tree(str(root), is_left_out, attached, dict.fromkeys(names.CACHE_NAMES, (OMITTED, names.CACHE_REASON)))
    return tree


def load_originals(root: Path) -> dict[str, list[int]]:
    """Return the version of each file as the job received it."""
    try:
        return msgspec.convert(json.loads((root / names.ORIGINALS_NAME).read_bytes()), dict[Any, list[int]])
    except OSError, ValueError:  # All files then count as the job's own.
        return {}

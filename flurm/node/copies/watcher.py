"""The process that watches and copies one job's directory as the job's user. The zygote forks it.

It has no credentials, and talks only to flurmd, which passes its calls on to the holder.

    from flurmd   {"do": "look", "is_new_holder": false, "ending": null}
    to flurmd     {"do": "reply", "state": "unfilled" | "shared" | "current" | "waiting" | "due"}
    from flurmd   {"do": "send", "commit": {...}}
    both          the operations of `flurm.util.tree_copy.store`, and their replies
    to flurmd     {"do": "reply", "generation": 3}, with 0 if it is not whole, and without any if a file has changed
"""

import contextlib
import errno
import json
import os
import signal
import socket
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from flurm.node.process_setup import become_user, close_fds_except, reset_signals
from flurm.portable.files import is_on_network_file_system, list_mount_points
from flurm.portable.sockets import receive_exactly
from flurm.unpacking import submission_files
from flurm.util.file_copy.operations import Fields, Message, decode, encode
from flurm.util.tree_copy import pauses
from flurm.util.tree_copy.calls import MAX_MESSAGE_BYTES, Call, CopyError, decode_reply
from flurm.util.tree_copy.sending import ChangedError, Moment, send_tree
from protocol import job_directory as names

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import UserIdentity

MIN_INTERVAL_S = 8.0
"""The time between two generations that differ only in restless files."""
NICENESS = 10
_CLOSED = "the process that reads the directory has ended"


def send_frame(channel: socket.socket, *parts: bytes) -> None:
    """Send a message with its length. Raises OSError."""
    channel.sendall(sum(map(len, parts)).to_bytes(4) + parts[0])
    for part in parts[1:]:
        channel.sendall(part)


def receive_frame(channel: socket.socket) -> bytes:
    """Return the next message. Raises OSError, also at the end of the connection."""
    size = int.from_bytes(receive_exactly(channel, 4, _CLOSED))
    if size > MAX_MESSAGE_BYTES:
        raise OSError(errno.EMSGSIZE, os.strerror(errno.EMSGSIZE))
    return receive_exactly(channel, size, _CLOSED, socket.MSG_WAITALL)


def run_watcher(request: dict[str, Any], unused_fd: int, channel: socket.socket) -> None:
    """Become the user, and serve flurmd until it closes the connection. Call this in a dedicated process."""
    close_fds_except(channel.fileno())
    reset_signals()
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    os.nice(NICENESS)
    become_user(cast("UserIdentity", {"umask": 0o077} | request))
    watcher = Watcher(request, partial(_call_holder, channel))
    with contextlib.suppress(ConnectionError):
        while True:
            command, cpu_s = decode(receive_frame(channel))[0], time.process_time()
            try:
                reply = watcher.look(command) if command["do"] == "look" else watcher.send(command)
            except CopyError as error:
                reply = {"holder_error": str(error), "errno": error.number}
            except OSError as error:
                reply = {
                    "error": f"cannot read {error.filename or request['path']}: {error.strerror}",
                    "errno": error.errno,
                }
            send_frame(channel, encode(reply | {"do": "reply", "cpu_s": time.process_time() - cpu_s}))


def _call_holder(channel: socket.socket, request: Fields, data: bytes) -> Message:
    send_frame(channel, encode(request), data)
    return decode_reply(receive_frame(channel))


class Watcher:
    """The state of one directory between flurmd's commands."""

    def __init__(self, request: dict[str, Any], call: Call) -> None:
        """Prepare for the directory `path` of a run, whose `marker` says that it is filled, and its `outputs`."""
        self._root, self._marker, self._call = request["path"], request["marker"].encode(), call
        self._finder = pauses.PauseFinder(request["outputs"])
        self._originals: dict[str, list[int]] | None = None
        self._left_out: set[str] = set()
        self._attached: dict[str, str] = {}
        self._digest: int | None = None
        self._copied: tuple[int | None, float] = None, 0.0
        """The digest of the tree in the holder's latest generation, and its time."""
        self._plan: list[tuple[Moment, bool]] = []
        """The generations to make, each with whether it is whole."""
        self._never_closed: dict[str, bool] = {}
        self._gaps = {"unreadable": "", "skipped": ""}
        """The files that the latest generation lacks."""

    def look(self, command: Fields) -> Fields:
        """Decide whether to copy now. Raises OSError."""
        if not self._is_filled():
            return {"state": "unfilled"}
        if is_on_network_file_system(self._root):
            return {"state": "shared"}
        if command["is_new_holder"]:
            self._copied = None, 0.0
        self._left_out = {names.ORIGINALS_NAME, names.EARLIER_NAME, *self._mount_points()}
        self._attached = _find_submission(self._root)
        if not self._attached:
            self._left_out.add(names.SUBMISSION_NAME)
        ending, finder, everything = command["ending"], self._finder, Moment(restless=self._never_closed)
        if ending and (ending["is_clean"] or ending["is_torn"]):
            self._plan = [(everything, ending["is_clean"])]
            return {"state": "due"}
        now_s = ending["time_s"] if ending else time.time()
        found = pauses.look(self._root, self._left_out, finder.since_s(now_s), finder.watched(), now_s)
        finder.observe(found)
        self._digest, self._plan = found.digest, []
        if ending:
            moment = finder.moment_after_kill()
            self._plan = [(moment._replace(skips_changes=True), True)] if moment else []
            self._plan.append((everything, False))
        elif found.digest == self._copied[0]:
            return {"state": "current"} | self._gaps
        elif (moment := finder.moment()) and (not moment.restless or abs(now_s - self._copied[1]) >= MIN_INTERVAL_S):
            self._plan = [(moment, True)]
        return {"state": "due" if self._plan else "waiting"}

    def send(self, command: Fields) -> Fields:
        """Make the generations that the last look has planned. Raises CopyError or OSError."""
        if self._originals is None:
            self._originals = _load_originals(self._root)
        try:
            for moment, is_whole in self._plan:
                result = send_tree(
                    self._root, self._call, moment, left_out=self._left_out, originals=self._originals,
                    commit=command["commit"] | {"is_whole": is_whole}, attached=self._attached,
                )  # fmt: skip
        except ChangedError as error:
            self._finder.note_changed(error.path)
            if moment.time_ns is None:  # The job has ended, so this is another process's doing.
                self._never_closed[error.path] = False
            return {}
        self._finder.note_copied()
        self._copied = None if moment.skips_changes else self._digest, time.time()
        unreadable = next((f"cannot read {path}: {text}" for path, text in result.unreadable.items()), "")
        self._gaps = {"unreadable": unreadable, "skipped": result.skipped}
        has_whole = any(is_whole for _, is_whole in self._plan)
        return {"generation": result.head.generation * has_whole} | self._gaps

    def _is_filled(self) -> bool:
        """Return whether the directory is this run's. The job may have deleted or overwritten the marker."""
        try:
            with open(os.open(f"{self._root}/{names.MARKER_NAME}", os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                text = file.read(256) or b""
        except FileNotFoundError:
            return Path(self._root).is_dir() and any(Path(self._root).iterdir())
        is_other = text in (b"", names.UNPACKING, names.RESTORING) or names.run_in_marker(text) is not None
        return text == self._marker or not is_other

    def _mount_points(self) -> list[str]:
        prefix = os.path.realpath(self._root) + "/"
        return [
            point.removeprefix(prefix) for point in map(os.fsdecode, list_mount_points()) if point.startswith(prefix)
        ]


def _find_submission(root: str) -> dict[str, str]:
    try:
        path = submission_files.find(Path(root))
    except OSError:  # The job's files matter more, and `flurm rerun` says if the submission is missing.
        return {}
    return {names.SUBMISSION_NAME: str(path)} if path else {}


def _load_originals(root: str) -> dict[str, list[int]]:
    try:
        return {
            path: list(version) for path, version in json.loads(Path(root, names.ORIGINALS_NAME).read_bytes()).items()
        }
    except OSError, ValueError, TypeError, AttributeError:  # All files are then sent.
        return {}

"""The keeper: a small single-threaded process that runs programs for the controller, and ends with it.

A daemon with threads had better not fork, and a program must not outlive the controller that reports on it. This
process does nothing but fork, wait and kill. It reads one JSON object a line:

    {"run": 7, "argv": [...], "env": {...}, "names": {"VAR": ["user" | "group", number]},
     "files": {"VAR": "text"}, "answer": "VAR", "uid": null | number, "login": false, "limit_s": 0}     begin a program
    {"end": 7}                                              kill it; nothing is said of it any more

and writes one for each program that has ended by itself, or could not begin:

    {"run": 7, "status": 256, "error": null, "output": "the first of what it printed", "answer": "..."}

`names` are variables that hold the name of a user or group; looking it up may take long where there is a directory
server, which holds up that program alone. `files` are variables that name a file with that text, which is the
program's for as long as it runs. What is in the one that `answer` names at the end is told.

`login` gives the program its user's HOME, USER, LOGNAME and SHELL and a PATH. A keeper that is not root runs what is
not `login` as itself, whatever `uid` says. A program is the leader of a session of its own, has nothing open but
/dev/null and a pipe for what it prints, and is killed with its group when its time is up, when it is told so, and when
the controller is gone: when the input ends. The keeper waits for none to begin or to die: either can hang on a disk.
Standard library only; started without site packages.
"""

from __future__ import annotations

import ctypes
import grp
import json
import os
import pwd
import selectors
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, BinaryIO, NoReturn

MOST_OUTPUT = 2000
MOST_ANSWER = 1 << 21
MOST_READS = 16
DYING_S = 2.0
"""A program whose time is up is told of after this at the latest, though it is still there."""
LOGIN_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None)


class Running:
    """A program that has begun."""

    def __init__(self, order: dict[str, Any], files: ExitStack) -> None:
        self.number: int = order["run"]
        self.until_s = time.monotonic() + order["limit_s"] if order["limit_s"] else float("inf")
        self.output = b""
        self.error: str | None = None
        environment = dict(order["env"])
        owner = order["uid"] if _changes_user(order) else -1
        for variable, text in order.get("files", {}).items():
            environment[variable] = _written(text, owner, files)
        self.answer: BinaryIO | None = None
        if "answer" in order:
            self.answer = files.enter_context(Path(environment[order["answer"]]).open("rb"))  # noqa: SIM115 (`files` closes it)
        with ExitStack() as childs:
            self.printed, prints = _pipe(files, childs)
            self.complaint, complains = _pipe(files, childs)
            self.pid = os.fork()
            if not self.pid:
                _become(order, environment, prints, complains)
        self.files = files.pop_all()

    def kill(self) -> None:
        """End the program and whatever it has begun in its process group.

        The number of the group is nobody else's before the program has been waited for.
        """
        try:
            os.killpg(self.pid, signal.SIGKILL)
        except (ProcessLookupError, PermissionError):  # it is not in the group; a Mac's word for a group of zombies
            os.kill(self.pid, signal.SIGKILL)


class Keeper:
    """All programs that run."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._running: dict[int, Running] = {}
        self._input = b""
        self._selector.register(0, selectors.EVENT_READ, None)
        self._signals, signalled = os.pipe()
        os.set_blocking(signalled, False)
        signal.set_wakeup_fd(signalled, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self._selector.register(self._signals, selectors.EVENT_READ, None)

    def serve(self) -> None:
        """Run what is asked for until the input ends; then nothing is left."""
        try:
            while True:
                for key, _ in self._selector.select(self._patience_s()):
                    if key.fd == self._signals:
                        self._look_for_ends()
                    elif key.data is None:
                        if not self._read_orders():
                            return
                    elif key.data in self._running.values():  # not dropped for another event of the same moment
                        self._read_output(key.data, key.fd)
                self._kill_late_ones()
        finally:
            for running in list(self._running.values()):
                running.kill()
                running.files.close()

    def _look_for_ends(self) -> None:
        os.read(self._signals, 1 << 16)
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                for running in [each for each in self._running.values() if each.pid == ended[0]]:
                    self._over(running, os.waitstatus_to_exitcode(ended[1]))

    def _patience_s(self) -> float | None:
        soonest_s = min((each.until_s for each in self._running.values()), default=float("inf"))
        return None if soonest_s == float("inf") else max(0.0, soonest_s - time.monotonic())

    def _kill_late_ones(self) -> None:
        now_s = time.monotonic()
        for running in [each for each in self._running.values() if each.until_s <= now_s]:
            if running.error is None:
                running.error, running.until_s = "the program timed out and was killed", now_s + DYING_S
                running.kill()
            else:
                running.error = "the program timed out and cannot be killed"
                self._over(running, -signal.SIGKILL)

    def _read_orders(self) -> bool:
        data = os.read(0, 1 << 16)
        *lines, self._input = (self._input + data).split(b"\n")
        for line in lines:
            order = json.loads(line)
            if "end" in order:
                self._end(order["end"])
            else:
                self._begin(order)
        return bool(data)

    def _begin(self, order: dict[str, Any]) -> None:
        try:
            with ExitStack() as so_far:
                running = Running(order, so_far)
        except (OSError, KeyError, ValueError) as error:
            _say(order["run"], 0, _cannot_run(order, error), b"")
            return
        self._running[running.number] = running
        self._selector.register(running.printed, selectors.EVENT_READ, running)

    def _end(self, number: int) -> None:
        running = self._running.get(number)
        if running is not None:
            running.kill()
            self._drop(running)

    def _read_output(self, running: Running, fd: int) -> bool:
        try:
            data = os.read(fd, 1 << 16)
        except BlockingIOError:
            return False
        running.output = (running.output + data)[:MOST_OUTPUT]
        if not data:
            self._selector.unregister(fd)
        return bool(data)

    def _over(self, running: Running, code: int) -> None:
        for _ in range(MOST_READS):  # not for ever: what it began may go on printing
            if running.printed not in self._selector.get_map() or not self._read_output(running, running.printed):
                break
        status = -code if code < 0 else code << 8
        with suppress(BlockingIOError):
            if complaint := os.read(running.complaint, MOST_OUTPUT):
                status, running.error = 0, complaint.decode(errors="replace")
        answer = running.answer.read(MOST_ANSWER) if running.answer is not None else b""
        self._drop(running)
        _say(running.number, status, running.error, running.output, answer)

    def _drop(self, running: Running) -> None:
        del self._running[running.number]
        if running.printed in self._selector.get_map():
            self._selector.unregister(running.printed)
        running.files.close()


def _pipe(readers: ExitStack, writers: ExitStack) -> tuple[int, int]:
    """One whose reader never waits; each end is closed with its stack."""
    reading, writing = os.pipe()
    readers.callback(os.close, reading)
    writers.callback(os.close, writing)
    os.set_blocking(reading, False)
    return reading, writing


def _changes_user(order: dict[str, Any]) -> bool:
    return order["uid"] not in (None, os.geteuid()) and (os.geteuid() == 0 or order["login"])


def _become(order: dict[str, Any], environment: dict[str, str], prints: int, complains: int) -> NoReturn:
    """In the child: be the program, or write to `complains` why not."""
    try:
        os.setsid()
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        os.dup2(os.open(os.devnull, os.O_RDWR), 0)
        os.dup2(prints, 1)
        os.dup2(prints, 2)
        os.umask(0o022)
        environment |= _looked_up(order)
        if _changes_user(order):
            entry = pwd.getpwuid(order["uid"])
            os.setgroups(os.getgrouplist(entry.pw_name, entry.pw_gid))
            os.setregid(entry.pw_gid, entry.pw_gid)
            os.setreuid(entry.pw_uid, entry.pw_uid)
        _die_with_me()
        os.execvpe(order["argv"][0], order["argv"], environment)  # noqa: S606 the site's program
    except Exception as error:
        os.write(complains, _cannot_run(order, error).encode(errors="replace")[:MOST_OUTPUT])
    finally:
        os._exit(127)


def _cannot_run(order: dict[str, Any], error: Exception) -> str:
    return f"cannot run {order['argv'][0]}: {error}"


def _looked_up(order: dict[str, Any]) -> dict[str, str]:
    """The variables that come from the name service."""
    found = {variable: _name(kind, number) for variable, (kind, number) in order["names"].items()}
    if order["login"]:
        entry = pwd.getpwuid(os.geteuid() if order["uid"] is None else order["uid"])
        found |= {
            "HOME": entry.pw_dir, "USER": entry.pw_name, "LOGNAME": entry.pw_name, "SHELL": entry.pw_shell,
            "PATH": LOGIN_PATH,
        }  # fmt: skip
    return found


def _written(text: str, uid: int, files: ExitStack) -> str:
    """The path of a new file that only this user may read."""
    descriptor, path = tempfile.mkstemp(prefix="flurm-program-")
    files.callback(_remove, path)
    with open(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write(text)
        os.fchown(descriptor, uid, -1)
    return path


def _remove(path: str) -> None:
    with suppress(OSError):  # the program may have
        Path(path).unlink()


def _die_with_me() -> None:
    """Where even the keeper is killed, Linux kills its programs; one thread here, so this may run after fork."""
    if sys.platform == "linux":
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _name(kind: str, number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name if kind == "user" else grp.getgrgid(number).gr_name
    except KeyError:
        return str(number)


def _say(number: int, status: int, error: str | None, output: bytes, answer: bytes = b"") -> None:
    told = {"run": number, "status": status, "error": error, "output": output.decode(errors="replace")}
    told |= {"answer": answer.decode(errors="replace")} if answer else {}
    sys.stdout.write(json.dumps(told) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(each, lambda *_: None)  # a handler, which programs do not inherit
    Keeper().serve()

"""The program that starts another release in this process, and returns to the old one if it does not come up.

The old release executes a new interpreter with the source of this file, so a rollback needs no code of the new release.
The launcher runs the release's entry point on the main thread and covers these failures:

- The entry point raises, exits or reports a failure. The process executes the old release.
- The release reports nothing in time. The watchdog thread executes the old release.
- The process dies, or hangs while it holds the GIL. The guard, a forked child that also has the sockets, becomes the
  old release. Only in this case does the PID change.

This file uses only the standard library, because `flurm` is the new release's package here.
"""

import contextlib
import importlib.machinery
import json
import os
import resource
import runpy
import select
import signal
import socket
import sys
import threading
import traceback
from pathlib import Path
from typing import Any, NoReturn

ENTRY_POINT = "flurm/release_entry.py"
MAX_GRACE_S = 30.0
"""The time after the timeout in which a release can still drain its requests and report the failure itself."""
TICK_S = 0.5
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
RELOAD_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
_MFD_CLOEXEC = 1
_BOOTSTRAP = "import json,sys;PLAN=json.load(open(int(sys.argv[1])));exec(PLAN['source'])"

Plan = dict[str, Any]
"""The launcher's input. It is private to one release, and `flurm.upgrade.handover` builds it."""


def prepare_command(plan: Plan) -> tuple[list[str], int]:
    """Return the command line that runs the launcher, and a descriptor that it must inherit."""
    fd = _write_memory_file(plan)
    return [*plan["interpreter"], "-c", _BOOTSTRAP, str(fd), *plan["handover"]["title"]], fd


def execute(plan: Plan) -> NoReturn:
    """Replace this process with the launcher. Signals stay blocked until it has installed its handlers."""
    argv, plan_fd = prepare_command(plan)
    for fd in (plan_fd, *plan["handover"]["descriptors"]):
        os.set_inheritable(fd, True)
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS + RELOAD_SIGNALS)
    os.execve(argv[0], argv, plan["environment"])  # noqa: S606  # this interpreter


class _Trial:
    """The period from the start of a release until it reports whether it is healthy."""

    def __init__(self, plan: Plan) -> None:
        """Take over the inherited descriptors, and fork the guard if there is a release to return to."""
        self._plan, self._pid = plan, os.getpid()
        self._timeout_s = plan["handover"]["timeout_s"]
        self._grace_s = min(self._timeout_s, MAX_GRACE_S)
        self._lock = threading.RLock()
        self._guard_pid, self._guard_fd = 0, -1
        for fd in plan["handover"]["descriptors"]:
            os.set_inheritable(fd, False)
        if plan["fallback"]:
            reader, self._guard_fd = os.pipe()
            with contextlib.suppress(BlockingIOError):  # At the process limit, the other two safeguards remain.
                self._guard_pid = os.fork()
                if not self._guard_pid:
                    os.close(self._guard_fd)
                    self._run_guard(reader)
            os.close(reader)

    def run(self) -> None:
        """Run the release until the daemon exits."""
        for number in STOP_SIGNALS:
            signal.signal(number, self._stop)
        for number in RELOAD_SIGNALS:  # The release has yet to read its configuration and open its log.
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        try:
            ours, theirs = socket.socketpair()
            threading.Thread(target=self._watch, args=(ours,), name="application: times a restart", daemon=True).start()
            _run_entry_point("run", self._plan["handover"] | {"report_fd": theirs.detach()})
        except SystemExit as error:
            self._fall_back(f"it exited with status {error.code or 0}; see the daemon's log")
            raise
        except BaseException as error:
            if self._plan["fallback"]:
                with contextlib.suppress(OSError):
                    traceback.print_exc()
            self._fall_back(f"{type(error).__name__}: {error}")
            raise
        self._fall_back("it exited; see the daemon's log")

    def _watch(self, channel: socket.socket) -> None:
        """Wait for the release's report, and then either end the trial or return to the old release."""
        with channel:
            if not _await_input(channel.fileno(), self._timeout_s + self._grace_s):
                self._fall_back(f"it did not start within {self._timeout_s:g} s")
            if (report := channel.recv(4096).decode(errors="replace").strip()) != "ready":
                self._fall_back(report.removeprefix("failed ") or "it did not report its health")
            with self._lock:
                self._plan["fallback"] = None
                self._dismiss_guard()
                for fd in self._plan["handover"]["descriptors"]:
                    os.close(fd)

    def _run_guard(self, reader: int) -> NoReturn:
        """Wait until the daemon's process dies or is overdue, and then run the old release in its place."""
        reason = "its process crashed or was killed"
        if not _await_input(reader, self._timeout_s + 2 * self._grace_s) and os.getppid() == self._pid:
            reason = f"it did not start within {self._timeout_s:g} s and had to be killed"
            os.kill(self._pid, signal.SIGKILL)
            _await_input(reader, self._grace_s)
        # systemd starts the service again by itself, and would find the locks taken.
        if not self._plan["is_service"]:
            self._pid = os.getpid()
            self._fall_back(reason)
        os._exit(1)

    def _fall_back(self, reason: str) -> None:
        """Execute the old release. Return only if the trial is over or this is the old release."""
        if os.getpid() != self._pid:  # The release has forked, and its child is exiting.
            return
        with self._lock:
            if fallback := self._plan["fallback"]:
                self._dismiss_guard()
                failure = f"release {self._plan['handover']['release']['version']} did not come up: {reason}"
                execute(self._plan | {"handover": fallback | {"failure": failure}, "fallback": None})

    def _stop(self, number: int, frame: object) -> None:
        """Let a stop signal end the process without a rollback, until the release installs its own handler."""
        if os.getpid() == self._pid:
            with self._lock:
                self._dismiss_guard()
        os._exit(0)

    def _dismiss_guard(self) -> None:
        """Kill the guard process, if there is one."""
        if guard_pid := self._guard_pid:
            self._guard_pid = 0
            with contextlib.suppress(OSError):
                os.kill(guard_pid, signal.SIGKILL)
                os.waitpid(guard_pid, 0)
                os.close(self._guard_fd)


def _await_input(fd: int, timeout_s: float) -> bool:
    """Return whether `fd` becomes readable in time. Counting ticks leaves out a suspension of the process."""
    poller = select.poll()
    poller.register(fd, select.POLLIN)
    return any(poller.poll(TICK_S * 1000) for _ in range(int(timeout_s / TICK_S) + 1))


def _write_memory_file(document: dict[str, Any]) -> int:
    """Return the descriptor of a nameless file that holds `document` as JSON."""
    import ctypes  # Portable builds of Python lack this call in `os`.

    if (fd := int(ctypes.CDLL(None, use_errno=True).memfd_create(b"flurm-handover", _MFD_CLOEXEC))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    with open(fd, "w", closefd=False) as file:
        json.dump(document, file)
    os.lseek(fd, 0, os.SEEK_SET)
    return fd


def _run_entry_point(mode: str, handover: dict[str, Any]) -> None:
    """Make the release's packages importable, and run its entry point."""
    directory = Path(handover["release"]["directory"])
    installed = importlib.machinery.PathFinder.find_spec("flurm")
    # Moving site-packages to the front would let its modules shadow the standard library.
    if installed is None or installed.origin != str(directory / "flurm" / "__init__.py"):
        sys.path.insert(0, str(directory))
    sys.argv = [str(directory / ENTRY_POINT), mode, str(_write_memory_file(handover))]
    runpy.run_path(sys.argv[0], run_name="__main__")


def main(plan: Plan) -> None:
    """Check or run the release that `plan` names."""
    if plan["mode"] == "check":
        sys.dont_write_bytecode = False  # Compiling now shortens the restart.
        _run_entry_point("check", plan["handover"])
        return
    with contextlib.suppress(OSError):  # Scripts find the daemon by this name.
        Path("/proc/self/comm").write_text(plan["process_name"])
    with contextlib.suppress(ValueError):  # The daemon has raised its limit, and jobs must get the original one.
        resource.setrlimit(resource.RLIMIT_NOFILE, plan["nofile_limits"])
    _Trial(plan).run()


if __name__ == "__main__":
    main(globals()["PLAN"])

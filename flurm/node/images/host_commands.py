"""srun and its companions for scripts in a container, whose image has neither FLURM nor the cluster's configuration.

Each command is a shell script that writes its PID to a FIFO and waits. The keeper runs the real command on the host, as
the same user and in the same step, with the script's arguments, environment and standard streams. The script forwards
the signals that it gets, and SIGURG tells it that the exit status is ready.
"""

import contextlib
import os
import select
import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path

from flurm.node.event_loop import EventLoop
from flurm.node.images.entry import CONTROL_DIR
from flurm.portable.syscalls import pidfd_getfd, pidfd_open, pidfd_send_signal
from protocol.container_images import KEEP_VARIABLE, START_FAILED, Mount

COMMANDS = ("srun", "sbatch", "scancel", "scontrol", "squeue", "sinfo", "sacct", "sstat", "flurm")
MAX_RUNNING = 256
RESEND_MS = 100
"""A shell can miss a signal that arrives just before it blocks."""
_STREAMS = (7, 8, 9)
_FORWARDED = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
_SCRIPT = """#!/bin/sh
# Has FLURM run this command on the host.
exec 7<&0 8>&1 9>&2 6<{directory}/wait 5>{directory}/requests
for signal in {signals}; do trap "echo $$ $signal >&5" $signal; done
trap '[ -e {directory}/$$ ] && read status <{directory}/$$ && exit $status' URG
echo $$ 0 >&5
while [ -e /proc/{keeper} ]; do read _ <&6; done
exit {failed}
"""


class HostCommands:
    """The keeper's service that runs commands for the processes in its container."""

    def __init__(self, directory: Path, host_environment: dict[str, str]) -> None:
        """Create the scripts and FIFOs in a new directory, for those commands that the job would find on the host."""
        self._directory, self._host_environment = directory, host_environment
        found = {name: shutil.which(name, path=host_environment.get("PATH", "")) for name in COMMANDS}
        self._programs = {name: path for name, path in found.items() if path}
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        self._finished: dict[int, int] = {}
        """The pidfds of the scripts that have yet to read their status, by PID."""
        (directory / "bin").mkdir(parents=True)
        signals = " ".join(str(signum.value) for signum in _FORWARDED)
        script = _SCRIPT.format(directory=CONTROL_DIR, signals=signals, keeper=os.getpid(), failed=START_FAILED)
        for name in self._programs:
            (directory / "bin" / name).write_text(script)
            (directory / "bin" / name).chmod(0o700)
        self._requests, _ = (_open_fifo(directory / name) for name in ("requests", "wait"))
        self.mount = Mount(str(directory), CONTROL_DIR)

    def serve(self, loop: EventLoop, initial_environment: dict[str, str], mounts: list[Mount]) -> None:
        """Answer requests on `loop`. The arguments describe the container as its tasks find it."""
        self._loop, self._initial_environment, self._mounts = loop, initial_environment, mounts
        loop.watch(self._requests, select.POLLIN, self._read_requests)

    def wake_scripts(self) -> int | None:
        """Signal the scripts whose commands have ended. Return the milliseconds until the next call, or None."""
        for pidfd in self._finished.values():
            with contextlib.suppress(OSError):
                pidfd_send_signal(pidfd, signal.SIGURG)
        return RESEND_MS if self._finished else None

    def _read_requests(self, events: int) -> None:
        for line in os.read(self._requests, 65536).splitlines():
            with contextlib.suppress(ValueError, OverflowError, OSError):  # Any process in the container can write.
                pid, signum = map(int, line.split())
                if pid in self._running:
                    self._running[pid].send_signal(signum)
                elif not signum and pid not in self._finished:
                    self._start(pid, pidfd_open(pid))

    def _start(self, pid: int, pidfd: int) -> None:
        self._loop.watch(pidfd, select.POLLIN, partial(self._on_script_exit, pid, pidfd))
        with contextlib.ExitStack() as opened:
            streams: list[int] = []
            try:
                for number in _STREAMS:
                    streams.append(pidfd_getfd(pidfd, number))
                    opened.callback(os.close, streams[-1])
                process = self._running[pid] = self._spawn(pid, streams)
            except (OSError, ValueError, KeyError) as error:
                self._finish(pid, pidfd, START_FAILED)
                for stderr in streams[2:]:
                    os.write(stderr, os.fsencode(f"flurm: cannot run this command on the host: {error}\n"))
                return
        child = pidfd_open(process.pid)
        self._loop.watch(child, select.POLLIN, partial(self._on_command_exit, process, child, pid, pidfd))

    def _spawn(self, pid: int, streams: list[int]) -> subprocess.Popen[bytes]:
        if len(self._running) >= MAX_RUNNING:
            raise ValueError(f"{MAX_RUNNING} commands are running already")
        _, script, *arguments = _read_strings(f"/proc/{pid}/cmdline")
        variables = dict(item.partition("=")[::2] for item in _read_strings(f"/proc/{pid}/environ"))
        return subprocess.Popen(
            [self._programs[Path(script).name], *arguments], env=self._environment_on_host(variables),
            cwd=self._path_on_host(Path(f"/proc/{pid}/cwd").readlink()), stdin=streams[0], stdout=streams[1],
            stderr=streams[2],
        )  # fmt: skip

    def _environment_on_host(self, variables: dict[str, str]) -> dict[str, str]:
        """Apply the script's changes to the job's environment on the host. In a new step they override the image."""
        initial = self._initial_environment
        changed = {name: value for name, value in variables.items() if initial.get(name) != value}
        kept = {
            name: value for name, value in self._host_environment.items() if name in variables or name not in initial
        }
        names = filter(None, [variables.get(KEEP_VARIABLE), *changed])
        return kept | changed | {KEEP_VARIABLE: ",".join(names)}

    def _path_on_host(self, path: Path) -> Path:
        """Return the host's name for a directory of the container, or the job's directory if it has none."""
        for mount in sorted(self._mounts, key=lambda mount: -len(mount.target)):
            if path.is_relative_to(mount.target):
                return Path(mount.source, path.relative_to(mount.target))
        return Path.cwd()

    def _on_command_exit(self, process: subprocess.Popen[bytes], child: int, pid: int, pidfd: int, events: int) -> None:
        self._loop.unwatch(child)
        os.close(child)
        status = process.wait()
        if self._running.get(pid) is process:
            del self._running[pid]
            self._finish(pid, pidfd, status if status >= 0 else 128 - status)

    def _finish(self, pid: int, pidfd: int, status: int) -> None:
        (self._directory / str(pid)).write_text(f"{status}\n")
        self._finished[pid] = pidfd

    def _on_script_exit(self, pid: int, pidfd: int, events: int) -> None:
        self._loop.unwatch(pidfd)
        os.close(pidfd)
        self._finished.pop(pid, None)
        (self._directory / str(pid)).unlink(missing_ok=True)
        if process := self._running.pop(pid, None):
            process.kill()


def _open_fifo(path: Path) -> int:
    """Create a FIFO and open both of its ends, so that no other process blocks on opening it."""
    os.mkfifo(path, 0o600)
    return os.open(path, os.O_RDWR | os.O_CLOEXEC)


def _read_strings(path: str) -> list[str]:
    return os.fsdecode(Path(path).read_bytes()).split("\0")[:-1]

"""Client commands that go through the native launcher to a warm process.

Tests run commands in fresh processes by default (tests/conftest.py), because a warm process would outlive them. There
are three ways to the launcher:

- `Launchers` installs it in a directory, tells whether a command fell back, and ends its warm processes.
- A fixture with the parameters `MODES` runs a test both ways.
- In a `Sandbox`, whose processes end with it, commands use the launcher as they do for users.

FLURM_TEST_WARM=0 in the environment of pytest turns the warm process off in sandboxes too, and FLURM_TEST_WARM=1 turns
it on everywhere, with a short idle time. tests/integration/client/test_both_ways.py runs the command tests like that.
"""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest

from flurm.app.launchers import client_script
from flurm.client import native_launcher
from tests.support.waiting import wait_until

TIMEOUT_S = 60


def _skip_reason() -> str:
    if not os.access(native_launcher.PROGRAM, os.X_OK):
        return "the native launcher is not built"
    status = Path("/proc/self/status").read_text()
    if "NoNewPrivs:\t1" in status or "SLURM_JOB_ID" in os.environ:
        return "no warm process is used in a job or with NoNewPrivs"
    return ""


needs_launcher = pytest.mark.skipif(bool(_skip_reason()), reason=_skip_reason())
MODES = ["fresh", pytest.param("warm", marks=needs_launcher)]


class Launchers:
    """A context manager for installed launchers whose warm processes are recognized by their HOME."""

    def __init__(self, directory: Path, flags: str = "-EPXutf8", **variables: str) -> None:
        self.directory, self.bin, self._log = directory, directory / "bin", directory / "fallbacks"
        self.env = {"PATH": f"{self.bin}:/usr/bin:/bin", "HOME": str(directory), "LANG": "C.UTF-8", **variables}
        self.bin.mkdir()
        self._log.touch()
        code = f"print(file=open({str(self._log)!r}, 'a'), flush=True); {native_launcher.FRESH_CODE}"
        for name in native_launcher.COMMANDS:
            (self.bin / name).write_bytes(native_launcher.configured_copy(name, flags, code))
            (self.bin / name).chmod(0o755)
        (self.bin / "srun").write_text(client_script("srun", flags))
        (self.bin / "srun").chmod(0o755)
        launcher = shlex.join((native_launcher.PROGRAM, sys.executable, flags, code, "flurm"))
        (self.bin / "flurm").write_text(f'#!/bin/sh\nexec {launcher} "$@"\n')
        (self.bin / "flurm").chmod(0o755)

    def __enter__(self) -> Launchers:
        return self

    def __exit__(self, *_: object) -> None:
        wait_until(lambda: not self.send_signal(signal.SIGKILL))

    @property
    def fallbacks(self) -> int:
        """How many commands have run in a fresh process."""
        return self._log.stat().st_size

    def spawn(self, script: str, **options: Any) -> subprocess.Popen[str]:
        """Start a bash script, by default with pipes for its standard streams."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen(["bash", "-c", script], cwd=self.directory, env=self.env, text=True, **pipes | options)

    def run(self, script: str, stdin: str = "") -> tuple[str, str, int]:
        """Run a bash script and return its stdout, stderr and exit status."""
        process = self.spawn(script)
        return *process.communicate(stdin, TIMEOUT_S), process.returncode

    def check(self, script: str, stdin: str = "") -> str:
        """Run a bash script that must succeed quietly, and return its stdout."""
        out, error, status = self.run(script, stdin)
        assert (error, status) == ("", 0)
        return out

    def processes(self) -> list[psutil.Process]:
        """Return the servers and workers that these launchers have started."""
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                if "flurm.cli.warm" in process.cmdline() and process.environ().get("HOME") == str(self.directory):
                    found.append(process)
        return found

    def servers(self) -> list[psutil.Process]:
        return self._split()[0]

    def workers(self) -> list[psutil.Process]:
        return self._split()[1]

    def send_signal(self, signum: int) -> int:
        """Signal the servers and workers, and return how many there were."""
        for process in (processes := self.processes()):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signum)
        return len(processes)

    def _split(self) -> tuple[list[psutil.Process], list[psutil.Process]]:
        servers, workers = [], []
        for process in self.processes():
            with contextlib.suppress(psutil.Error, OSError):
                # A server has the launcher's signal settings, except that it does not wait for its children.
                ignored = Path(f"/proc/{process.pid}/status").read_text().partition("SigIgn:")[2].split()[0]
                (servers if int(ignored, 16) >> signal.SIGCHLD - 1 & 1 else workers).append(process)
        return servers, workers

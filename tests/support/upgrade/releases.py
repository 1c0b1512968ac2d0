"""Earlier releases extracted from git history, and daemons that run them.

A `MixedCluster` has a controller and a node daemon, each of which runs either the current code or an earlier release
and is switched by a restart. The node daemon is not a child of the controller, so they restart independently.
"""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.faults.daemons import Daemons, is_running
from tests.support.slurm.chroots import TRIXIE

FIRST_RELEASE = "13b9d49"
SECOND_RELEASE = "95a7e4d2"
RELEASE_0_2_0 = "4e07e61b"
RELEASE_0_3_0 = "a40c0368"
RELEASE_0_4_0 = "71b05555"
RELEASE_0_5_0 = "e9e38522"
"""The only release whose daemons run beside the current ones."""
CURRENT_SOURCE = Path(__file__).parents[3]
PACKAGES = ("flurm", "protocol", "actors", "supervisors")
# Each log event in its current wording, then in that of earlier releases.
REGISTERED = ("registered with the controller", "registered")
REGISTRATION_FAILED = ("node registration failed; will retry", "not registered")
_MISSING_SYSTEM_CALLS = """
import ctypes, os, select
vars(select).setdefault("EPOLLEXCLUSIVE", 1 << 28)
vars(os).setdefault("pidfd_open", lambda pid, flags=0: ctypes.CDLL(None).pidfd_open(pid, flags))
"""
NODE_CONFIG = """\
node_name = "n1"

[[flurm.nodes]]
name = "n1"
address = "127.0.0.1"
port = {port}
cpus = 20
memory = 2000
"""


def unpack_release(directory: Path, commit: str = FIRST_RELEASE) -> Path:
    """Copy a release's packages and their bytecode into `directory`. Skip the test if git history lacks the commit."""
    for package in PACKAGES:
        shutil.copytree(_ensure_compiled_release(commit) / package, directory / package, dirs_exist_ok=True)
    return directory


def extract_commit(commit: str, directory: Path, *paths: str) -> None:
    """Write a commit's files, or those below `paths`, into `directory`. Skip the test if git history lacks it."""
    if not shutil.which("git"):
        pytest.skip("needs git")
    command = ["git", "-C", str(CURRENT_SOURCE), "archive", commit, *paths]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"release {commit} is not in the history here: {archive.stderr.decode().strip()}")
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "x", "--no-same-permissions", "-C", str(directory)], input=archive.stdout, check=True)


def add_missing_system_calls(source: Path) -> None:
    """Make the first release's source run on conda's builds of Python, which lack two names."""
    with (source / "flurm/__init__.py").open("a") as package:
        package.write(_MISSING_SYSTEM_CALLS)


def _ensure_compiled_release(commit: str) -> Path:
    """Return the cached source of a release. Compiling it is slow, so that happens once for each host."""
    release = TRIXIE.directory().parent.with_name("releases") / f"{commit}.{sys.implementation.cache_tag}"
    release.mkdir(parents=True, exist_ok=True)
    with (release / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (release / "ready").exists():
            extract_commit(commit, release, *PACKAGES)
            if commit == FIRST_RELEASE:
                add_missing_system_calls(release)
            subprocess.run([sys.executable, "-m", "compileall", "-qf", release], check=True)
            (release / "ready").touch()
    return release


def pythonpath_prefix(source_dir: Path | str) -> tuple[str, ...]:
    """Return a command prefix that runs the packages in `source_dir` instead of the installed ones."""
    return ("env", "PYTHONSAFEPATH=1", f"PYTHONPATH={source_dir}")


class MixedCluster(Daemons):
    """A controller and a node daemon that may run different releases. Entering the context starts both."""

    def __init__(self, controller: Path, node: Path, **settings: object) -> None:
        settings = {"embedded_node": False, "heartbeat_interval": 1000} | settings
        super().__init__(command_prefix=pythonpath_prefix(controller), **settings)
        self._node_source = node
        with self.config.open("a") as config:
            config.write(NODE_CONFIG.format(port=self.node_port))

    def __enter__(self) -> MixedCluster:
        super().__enter__()
        try:
            self.start_node()
            self.wait_for_node()
        except BaseException:
            self.close()
            raise
        return self

    def start_node(self) -> None:
        """Start the node daemon, which detaches into the background."""
        args = [
            *pythonpath_prefix(self._node_source),
            sys.executable,
            "-m",
            "flurm.cli.flurmd",
            "--config",
            str(self.config),
        ]
        result = subprocess.run([*args, "--bind", "127.0.0.1"], capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        pid = self.wait_until("there is a node daemon", self.node_pid)
        assert f"PYTHONPATH={self._node_source}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")

    def restart_controller(self, source_dir: Path | None = None) -> None:
        """Kill and restart the controller, from `source_dir` if given, and wait for the node to register again."""
        failures, registrations = self.count_node_events(*REGISTRATION_FAILED), self.count_node_events(*REGISTERED)
        self.kill_controller()
        self.wait_until(
            "the node misses the controller", lambda: self.count_node_events(*REGISTRATION_FAILED) > failures
        )
        if source_dir is not None:
            self.command_prefix = pythonpath_prefix(source_dir)
        self.start()
        self.wait_until("the node is registered again", lambda: self.count_node_events(*REGISTERED) > registrations)

    def count_node_events(self, *events: str) -> int:
        """Return how many times the node daemon has logged any of these events."""
        log = (self.directory / "log" / "flurmd.log").read_text()
        return sum(log.count(f'"event": "{event}"') for event in events)

    def restart_node(self, source_dir: Path) -> None:
        """Stop the node daemon with SIGTERM and start it from `source_dir`."""
        pid = self.node_pid()
        assert pid is not None
        os.kill(pid, signal.SIGTERM)
        self.wait_until("the node daemon has ended", lambda: not is_running(pid))
        self._node_source = source_dir
        self.start_node()

    def restart_all(self, source_dir: Path) -> None:
        """Stop both daemons, start them from `source_dir`, and wait for the node to register."""
        self.kill_controller()
        registrations = self.count_node_events(*REGISTERED)
        self.restart_node(source_dir)
        self.command_prefix = pythonpath_prefix(source_dir)
        self.start()
        self.wait_until("the node is registered again", lambda: self.count_node_events(*REGISTERED) > registrations)

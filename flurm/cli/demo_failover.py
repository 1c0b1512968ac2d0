"""`make demo-failover`: kill the leader of three controllers and check that every job runs exactly once.

The daemons are real processes on free loopback ports, with their files and keys in a temporary directory. Each job
appends its ID to one file when it starts, so the final check does not rely on the controllers' own records alone.
"""

import contextlib
import os
import secrets
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import click

from flurm.cli.control import ask
from flurm.cli.demo import free_ports
from flurm.config import load
from flurm.node.processes import descendants, signal_all
from flurm.portable import IS_LINUX
from flurm.portable.kernel import become_subreaper
from protocol import admin_requests as admin

CONTROLLERS = ("ctl1", "ctl2", "ctl3")
NODE, NODE_CPUS = "node1", 2
TIMEOUT_S = 120.0
POLL_S = 0.05
LOG_TAIL_LINES = 5
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
CLIENT_VARIABLES = ("SLURM_", "SBATCH_", "SQUEUE_")
"""Prefixes of the user's settings for another cluster, which must not affect the demo."""

# Jobs run until the demo removes the file, so the same jobs span the failover on a fast and on a slow machine.
_JOB_SCRIPT = """\
#!/bin/sh
echo "$SLURM_JOB_ID" >> starts
while [ -e keep-running ]; do sleep 0.1; done
"""
_CONFIG = """\
[flurm]
cluster_name = "demo"
controller_name = "{name}"
controllers = [{controllers}]
slurmctld_host = "127.0.0.1"
slurmctld_port = {port}
raft_port = {raft_port}
http_port = 0
state_dir = "{name}"
munge_key = "munge.key"
raft_ca = "tls/{name}/ca.pem"
raft_certificate = "tls/{name}/cert.pem"
raft_key = "tls/{name}/key.pem"
nodes = [{{ name = "{node}", address = "127.0.0.1", port = {node_port}, cpus = {cpus}, memory = 256 }}]
"""


class DemoError(Exception):
    """A step of the demo failed."""


class DemoCluster:
    """Three controllers and one node daemon that keep their files in `directory`."""

    def __init__(self, directory: Path) -> None:
        """Write a MUNGE key and the controllers' configuration to `directory`; start nothing yet."""
        self.directory = directory
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._write_configs()
        self._configs = {name: load(directory / f"{name}.toml") for name in CONTROLLERS}
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith(CLIENT_VARIABLES)}
        self._environment["FLURM_CONF"] = str(directory / f"{CONTROLLERS[0]}.toml")  # Each file lists all controllers.

    def start(self) -> None:
        """Create TLS certificates and start the controllers and node, without awaiting an election."""
        self.flurm("cert", "bootstrap", "tls", *CONTROLLERS)
        for name in CONTROLLERS:
            self._spawn(name, "flurm.cli.main", "foreground", f"--config={self.directory}/{name}.toml")
        options = f"--node-name={NODE}", f"--cpus={NODE_CPUS}", f"--spool-dir={NODE}"
        self._spawn(NODE, "flurm.cli.flurmd", "--foreground", "--bind=127.0.0.1", *options)

    def kill(self, name: str) -> None:
        """Kill a daemon with SIGKILL."""
        daemon = self.daemons.pop(name)
        print(f"$ kill -9 {daemon.pid}", flush=True)
        daemon.kill()
        daemon.wait()

    def leader(self) -> str | None:
        """Return the leader, or None unless all running controllers can vote and agree on a running leader."""
        leaders = set()
        for name in self.daemons.keys() - {NODE}:
            try:
                status = ask(self._configs[name], admin.GetClusterStatus())
            except click.ClickException:  # The controller is starting.
                return None
            if any(member["role"] not in ("leader", "voter") for member in status["members"]):
                return None
            leaders.add(status["leader"])
        return leaders.pop() if len(leaders) == 1 and leaders <= self.daemons.keys() else None

    def flurm(self, *arguments: str, show: bool = False) -> str:
        """Run a `flurm` command and return its output. With `show`, also print the command and its output."""
        line = shlex.join(["flurm", *arguments])
        try:
            result = subprocess.run(
                [sys.executable, "-P", "-m", "flurm.cli.main", *arguments],
                cwd=self.directory, env=self._environment, capture_output=True, text=True,
                timeout=TIMEOUT_S, check=False,
            )  # fmt: skip
        except subprocess.TimeoutExpired as error:
            raise DemoError(f"`{line}` did not finish within {TIMEOUT_S:g} s") from error
        if result.returncode:
            raise DemoError(f"`{line}` exited with status {result.returncode}:\n{result.stdout}{result.stderr}")
        if show:
            print(f"$ {line}\n{result.stdout}", end="", flush=True)
        return result.stdout

    def wait_for[T](self, description: str, check: Callable[[], T | None]) -> T:
        """Poll `check` and return its first true result. Raise DemoError on a timeout or if a daemon exits."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while not (result := check()):
            for name, daemon in self.daemons.items():
                if daemon.poll() is not None:
                    raise DemoError(f"daemon {name} exited unexpectedly with status {daemon.returncode}")
            if time.monotonic() > deadline_s:
                raise DemoError(f"timed out after {TIMEOUT_S:g} s waiting for {description}")
            time.sleep(POLL_S)
        return result

    def _write_configs(self) -> None:
        """Write a random MUNGE key and one TOML file per controller, using free loopback ports."""
        key = self.directory / "munge.key"
        key.touch(0o600)
        key.write_bytes(secrets.token_bytes(128))
        node_port, *ports = free_ports(1 + 2 * len(CONTROLLERS))
        members = list(zip(CONTROLLERS, ports[::2], ports[1::2], strict=True))
        controllers = ", ".join(
            f'{{ name = "{name}", host = "127.0.0.1", port = {port}, raft_port = {raft_port} }}'
            for name, port, raft_port in members
        )
        shared = {"controllers": controllers, "node": NODE, "node_port": node_port, "cpus": NODE_CPUS}
        for name, port, raft_port in members:
            text = _CONFIG.format(name=name, port=port, raft_port=raft_port, **shared)
            (self.directory / f"{name}.toml").write_text(text)

    def _spawn(self, name: str, module: str, *arguments: str) -> None:
        """Start the daemon `name` as `python -m module`, with its output in NAME.log."""
        with (self.directory / f"{name}.log").open("wb") as log:
            self.daemons[name] = subprocess.Popen(
                [sys.executable, "-P", "-m", module, *arguments],
                cwd=self.directory, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip


def main() -> int:
    """Run the controller failover demo and return its exit status.

    This kills all child processes, so it needs a process of its own.
    """
    if not IS_LINUX:
        raise SystemExit("The failover demo needs Linux: FLURM supports only one controller on other systems.")
    try:
        with _workspace() as directory:
            try:
                _run_demo(DemoCluster(directory))
            except DemoError as error:
                _report_failure(error, directory)
                return 1
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # Otherwise Python fails again when it flushes at exit.
        return 1
    return 0


def check_jobs(submitted: Sequence[str], states: Mapping[str, str], starts: Sequence[str]) -> None:
    """Raise DemoError unless exactly the submitted jobs started, once each, and completed."""
    if sorted(starts) != sorted(submitted):
        raise DemoError(f"expected one start each of jobs {', '.join(submitted)}, but found {', '.join(starts)}")
    if states != dict.fromkeys(submitted, "COMPLETED"):
        raise DemoError(f"expected jobs {', '.join(submitted)} to be COMPLETED, but found {states}")


def _run_demo(cluster: DemoCluster) -> None:
    """Submit jobs, kill the leader and check that every job runs exactly once."""
    starts, keep_running = cluster.directory / "starts", cluster.directory / "keep-running"
    starts.touch()
    keep_running.touch()
    (cluster.directory / "job.sh").write_text(_JOB_SCRIPT)

    def submit() -> str:
        """Submit the demo's job script with sbatch and return the job ID."""
        return cluster.flurm("sbatch", "job.sh", show=True).split()[-1]

    print(f"1. Start three controllers and one node on 127.0.0.1, in {cluster.directory}.", flush=True)
    cluster.start()
    print(f"The controllers elected {cluster.wait_for('a leader', cluster.leader)} as their leader.")

    print("\n2. Submit four jobs. The node has two CPUs, so two jobs run and two wait.", flush=True)
    jobs = [submit() for _ in range(2 * NODE_CPUS)]
    cluster.wait_for("two jobs to start", lambda: len(starts.read_text().split()) >= NODE_CPUS)
    cluster.flurm("squeue", show=True)

    leader = cluster.wait_for("a leader", cluster.leader)
    print(f"\n3. Kill the leader, {leader}, with SIGKILL.")
    cluster.kill(leader)
    print(f"The new leader is {cluster.wait_for('a new leader', cluster.leader)}.")

    print("\n4. Check that the cluster still has the four jobs and accepts a fifth.", flush=True)
    jobs.append(submit())
    cluster.flurm("squeue", show=True)

    print("\n5. Let the jobs finish. Each job writes its ID to a file whenever it starts.", flush=True)
    keep_running.unlink()
    cluster.flurm("wait", *jobs)
    states = dict(line.split() for line in cluster.flurm("squeue", "-h", "-t", "all", "-o", "%i %T").splitlines())
    started = starts.read_text().split()
    print("JOBID  STATE      STARTS")
    for job in jobs:
        print(f"{job:<6} {states.get(job, 'LOST'):<10} {started.count(job)}")
    check_jobs(jobs, states, started)
    print(f"All {len(jobs)} jobs completed. No job was lost, and no job ran twice.")


def _report_failure(error: DemoError, directory: Path) -> None:
    """Print the end of each daemon log in `directory`, then the demo's error, to stderr."""
    for log in sorted(directory.glob("*.log")):
        lines = log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        print(f"\nLast lines of {log.name}:", *lines, sep="\n", file=sys.stderr)
    print(f"\nThe failover demo failed: {error}", file=sys.stderr)


@contextlib.contextmanager
def _workspace() -> Iterator[Path]:
    """Yield a temporary directory. On any exit, kill the processes started meanwhile and remove the directory."""
    become_subreaper()  # Jobs outlive their node daemon by design; this keeps them among our descendants.
    for number in STOP_SIGNALS:
        signal.signal(number, _exit_on_signal)
    directory = tempfile.TemporaryDirectory(prefix="flurm-")
    try:
        yield Path(directory.name).resolve()
    finally:
        _ignore_stop_signals()
        with contextlib.suppress(ChildProcessError):  # Raised when no child is left.
            while True:
                signal_all(descendants(os.getpid()), signal.SIGKILL)
                os.wait()
        directory.cleanup()
        print(f"\nStopped the demo cluster and removed {directory.name}.", flush=True)


def _exit_on_signal(number: int, _frame: object) -> None:
    """Raise SystemExit with status 128 + `number`, and ignore further termination signals."""
    _ignore_stop_signals()
    raise SystemExit(128 + number)


def _ignore_stop_signals() -> None:
    """Keep a second Ctrl-C from interrupting the cleanup."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


if __name__ == "__main__":
    sys.exit(main())

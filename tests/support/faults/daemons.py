"""A controller and its node daemon as real processes, and an RPC client that needs no libslurm.

`Daemons` owns a directory, a configuration with free loopback ports and all processes started from it. Every wait has a
timeout and reports the unmet condition when it expires.
"""

import contextlib
import http.client
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from itertools import takewhile
from pathlib import Path
from typing import Any

from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.constants import JobState, MessageType
from protocol.messages import JobDescription, JobInfo, JobInfoRequest, ReturnCode, SubmitResponse
from protocol.schema import Record
from protocol.versions import Version
from tests.support.identities import SHARED_CLUSTER
from tests.support.ports import free_ports
from tests.support.waiting import poll

TIMEOUT_S = 30.0
RELEASE_TIMEOUT_S = 4 * TIMEOUT_S
"""Timeout for commands that read a whole release, which is slow while other tests run."""
TERMINAL_STATES = frozenset(range(JobState.COMPLETE, JobState.OOM + 1))
BASE_STATE_MASK = 0xFF


class RpcRejectedError(Exception):
    """The controller responded with a Slurm error number."""

    def __init__(self, code: int) -> None:
        super().__init__(f"error {code}")
        self.code = code


class RpcClient:
    """A client that sends Slurm RPCs to a controller as one user."""

    def __init__(self, address: tuple[str, int], signer: Signer, version: int = Version.V24_11) -> None:
        self.address = address
        self.signer = signer
        self.version = version

    def request(self, msg_type: int, record: Record | None = None, timeout_s: float = TIMEOUT_S) -> Any:
        """Send an RPC and return the response body.

        Raises `Unreachable` if there is no response, and `RpcRejectedError` if the response is an error number.
        """
        response = rpc.call(
            self.address, msg_type, record, version=self.version, signer=self.signer, timeout_s=timeout_s
        )
        if isinstance(response.body, ReturnCode) and response.body.return_code:
            raise RpcRejectedError(response.body.return_code)
        return response.body

    def ping(self, timeout_s: float = TIMEOUT_S) -> None:
        """Send REQUEST_PING and wait for the response."""
        self.request(MessageType.REQUEST_PING, timeout_s=timeout_s)

    def submit(self, script: str, timeout_s: float = TIMEOUT_S, **fields: Any) -> int:
        """Submit a shell script and return the acknowledged job ID."""
        body = self.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(script, **fields), timeout_s)
        assert isinstance(body, SubmitResponse), body
        return body.job_id

    def jobs(self) -> dict[int, JobInfo]:
        """Return all jobs known to the controller, by ID."""
        body = self.request(MessageType.REQUEST_JOB_INFO, JobInfoRequest())
        return {job.job_id: job for job in body.jobs}


def make_job_description(script: str, **fields: Any) -> JobDescription:
    """Build a single-task job that runs `script` in the shell and discards its output."""
    defaults: dict[str, Any] = {
        "name": "fault",
        "script": "#!/bin/sh\n" + script + "\n",
        "environment": ["PATH=/usr/local/bin:/usr/bin:/bin"],
        "work_dir": "/tmp",
        "std_in": "/dev/null",
        "std_out": "/dev/null",
        "std_err": "/dev/null",
        "user_id": os.getuid(),
        "group_id": os.getgid(),
        "num_tasks": 1,
        "min_cpus": 1,
        "min_nodes": 1,
        "time_limit": 10,
    }
    return JobDescription(**(defaults | fields))


class Daemons:
    """A single-host cluster of real processes. As a context manager, it starts and always cleans up."""

    def __init__(self, directory: Path | None = None, command_prefix: tuple[str, ...] = (), **settings: Any) -> None:
        self.directory = directory or Path(tempfile.mkdtemp(prefix="flurm-faults-"))
        self.state_dir = self.directory / "state"
        self.spool = self.directory / "spool"
        self.config = self.directory / "flurm.toml"
        self.log = self.directory / "controller.log"
        self.controller: subprocess.Popen[bytes] | None = None
        self.command_prefix = command_prefix
        secret = secrets.token_bytes(64)
        key = self.directory / "munge.key"
        key.write_bytes(secret)
        key.chmod(0o600)
        ports = free_ports(4)
        self.address = ("127.0.0.1", ports[0])
        self.node_port = ports[1]
        self.http_port = ports[2]
        self.signer = Signer(MungeKey(secret), os.getuid(), os.getgid())
        self.client = RpcClient(self.address, self.signer)
        options = {
            "cluster_name": "faults",
            "slurmctld_host": "127.0.0.1",
            "slurmctld_port": ports[0],
            "slurmd_port": ports[1],
            "http_port": ports[2],
            "raft_port": ports[3],
            "state_dir": str(self.state_dir),
            "log_dir": str(self.directory / "log"),
            "spool_dir": str(self.spool),
            "munge_key": str(key),
            **SHARED_CLUSTER,
            **settings,
        }
        text = "".join(f"{key} = {json.dumps(value)}\n" for key, value in options.items())
        self.config.write_text(f"[flurm]\n{text}\n[flurm.slurmd]\ncpus = 20\nmemory = 2000\n")

    def __enter__(self) -> Daemons:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def run(self, *args: str, timeout_s: float | None = None) -> subprocess.CompletedProcess[str]:
        """Run a `flurm` command to completion."""
        timeout_s = timeout_s or (RELEASE_TIMEOUT_S if args[:1] in (("upgrade",), ("release",)) else TIMEOUT_S)
        command = [sys.executable, "-m", "flurm.cli.main", *args]
        environment = {**os.environ, "FLURM_CONF": str(self.config)}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=timeout_s, check=False)

    def start(self) -> None:
        """Start the controller, which starts the node daemon, and wait until it responds."""
        self.spawn()
        self.wait_until("the controller answers", self._is_responding)

    def spawn(self) -> None:
        """Start the controller without waiting for it."""
        with self.log.open("ab") as log:
            program = [sys.executable, "-m", "flurm.cli.main", "foreground", "--config", str(self.config)]
            command = [*self.command_prefix, *program]
            self.controller = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _is_responding(self) -> bool:
        assert self.controller is not None
        assert self.controller.poll() is None, f"the controller ended:\n{self.log.read_text()[-4000:]}"
        try:
            self.client.ping(2.0)
        except rpc.UnreachableError, RpcRejectedError:
            return False
        return True

    def kill_controller(self) -> None:
        """Kill the controller with SIGKILL and wait for it to exit."""
        assert self.controller is not None
        self.controller.kill()
        self.controller.wait()

    def node_pid(self) -> int | None:
        """Return the node daemon's PID, or None if it is not running."""
        try:
            pid = int((self.spool / "slurmd" / "flurmd.pid").read_text())
            return pid if is_running(pid) else None
        except OSError, ValueError:
            return None

    def kill_node(self) -> int:
        """Kill the node daemon with SIGKILL and return its PID."""
        pid = self.node_pid()
        assert pid is not None, f"there is no node daemon\n{self.tail()}"
        os.kill(pid, signal.SIGKILL)
        self.wait_until("the node daemon is gone", lambda: not is_running(pid))
        return pid

    def wait_for_node(self) -> None:
        """Wait until the node daemon has registered."""
        self.wait_until("a node is up", lambda: self.fetch_json("/health").get("nodes", {}).get("up") == 1)

    def wait_until(self, label: str, condition: Callable[[], Any], timeout_s: float = TIMEOUT_S) -> Any:
        """Poll `condition` until it returns a truthy value, and return that value."""
        if not (result := poll(condition, timeout_s, 0.02)):
            raise AssertionError(f"waited {timeout_s:g} s for: {label}\n{self.tail()}")
        return result

    def wait_for_jobs(self, job_ids: set[int], timeout_s: float = TIMEOUT_S) -> dict[int, JobInfo]:
        """Wait until the given jobs have ended, and return all jobs by ID."""

        def jobs_if_all_ended() -> dict[int, JobInfo] | None:
            with contextlib.suppress(rpc.UnreachableError, RpcRejectedError):
                jobs = self.client.jobs()
                missing = job_ids - jobs.keys()
                assert not missing, f"lost: {sorted(missing)}"
                if all((jobs[job_id].job_state & BASE_STATE_MASK) in TERMINAL_STATES for job_id in job_ids):
                    return jobs
            return None

        return self.wait_until("all jobs have ended", jobs_if_all_ended, timeout_s)

    def fetch_json(self, path: str, method: str = "GET") -> Any:
        """Send an HTTP request with `fetch` and decode the response as JSON."""
        return json.loads(self.fetch(path, method))

    def evaluate(self, expression: str, timeout_s: float = 10.0) -> Any:
        """Evaluate an expression in the running controller, which aborts it after `timeout_s`."""
        request = json.dumps({"source": expression, "json": True, "timeout_s": timeout_s})
        response = json.loads(self.fetch("/control/eval", "POST", request, timeout_s + TIMEOUT_S))
        assert response["error"] is None, response["error"]
        return response["value"]

    def fetch(self, path: str, method: str = "GET", body: str | None = None, timeout_s: float = TIMEOUT_S) -> str:
        """Send an HTTP request and return the body. Paths under `/control/` use the control socket."""
        connection: http.client.HTTPConnection
        if path.startswith("/control/"):
            connection = ControlConnection(self.state_dir / "flurm.sock", timeout_s)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=5)
        with contextlib.closing(connection):
            connection.request(method, path, body)
            return connection.getresponse().read().decode()

    def metric(self, name: str, **labels: str) -> float:
        """Return a value from /metrics, or 0 if the series does not exist yet."""
        label_text = ",".join(f'{key}="{value}"' for key, value in labels.items())
        prefix = f"{name}{{{label_text}}} " if label_text else f"{name} "
        lines = self.fetch("/metrics").splitlines()
        return next((float(line.removeprefix(prefix)) for line in lines if line.startswith(prefix)), 0.0)

    def tail(self, size: int = 6000) -> str:
        """Return the end of the daemons' logs, for use in failure messages."""
        logs = [self.log, self.directory / "log" / "flurmd.log"]
        return "\n".join(f"--- {path.name}\n{path.read_text()[-size:]}" for path in logs if path.exists())

    def close(self) -> None:
        """Stop both daemons and any remaining jobs, and remove the directory."""
        if self.controller is not None and self.controller.poll() is None:
            self.controller.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.controller.wait(10)
            self.controller.kill()
            self.controller.wait()
        node = self.node_pid()
        if node is not None:
            os.kill(node, signal.SIGTERM)
            with contextlib.suppress(AssertionError):
                self.wait_until("the node daemon ends", lambda: not is_running(node), 10)
        for pid in self._find_leftover_pids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.directory, ignore_errors=True)

    def _find_leftover_pids(self) -> list[int]:
        """Return the PIDs of job processes, recognised by the cluster's directory in their command lines."""
        pids = []
        for entry in Path("/proc").iterdir():
            with contextlib.suppress(OSError):
                if entry.name.isdigit() and str(self.directory).encode() in (entry / "cmdline").read_bytes():
                    pids.append(int(entry.name))
        return pids


class ControlConnection(http.client.HTTPConnection):
    """An HTTP connection over the controller's Unix control socket."""

    def __init__(self, path: Path, timeout_s: float = TIMEOUT_S) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        return b") Z " not in Path(f"/proc/{pid}/stat").read_bytes()
    except OSError:
        return False


def last_segment(cluster: Daemons) -> Path:
    return max((cluster.state_dir / "raft").glob("log-*.seg"))


def used_bytes(segment: Path) -> int:
    """Return the offset at which a segment's entries end and its preallocated space begins."""
    with segment.open("rb") as file:
        chunks = takewhile(lambda chunk: chunk.count(0) < len(chunk), iter(lambda: file.read(1 << 16), b""))
        return len(b"".join(chunks).rstrip(b"\0"))

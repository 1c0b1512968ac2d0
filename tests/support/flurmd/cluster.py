"""One flurmd process with a fake controller."""

import os
import pwd
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from tests.support.flurmd.fake_controller import TIMEOUT_S, FakeController, NodeClient, kill_request, launch_request
from tests.support.identities import SHARED_CLUSTER
from tests.support.ports import free_ports

USER = pwd.getpwnam("daemon") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())


class FlurmdCluster:
    """A fake controller, one flurmd with a private spool, and a work directory for jobs."""

    def __init__(self, max_version: int | None = None) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="flurmd-"))
        self.directory.chmod(0o755)
        self.work = self.directory / "work"
        self.work.mkdir()
        os.chown(self.work, USER.pw_uid, USER.pw_gid)
        self.key = self.directory / "munge.key"
        secret = secrets.token_bytes(64)
        self.key.write_bytes(secret)
        self.key.chmod(0o600)
        self.signer = Signer(MungeKey(secret), os.getuid(), os.getgid())
        self.name = "n1"
        self.hardware = ("--cpus", "2", "--memory", "512")
        self.controller = FakeController(self.signer, **({} if max_version is None else {"max_version": max_version}))
        self.controllers = [self.controller.address]
        self.config = self.directory / "flurm.toml"
        shared = "".join(f'{key} = "{value}"\n' for key, value in SHARED_CLUSTER.items())
        self.config.write_text(f'[flurm]\n{shared}state_dir = "{self.directory}/state"\nkill_wait = 1\n')
        self.port = free_port()
        self.node = NodeClient(("127.0.0.1", self.port), self.signer)
        self.log = self.directory / "flurmd.log"
        self.process: subprocess.Popen[bytes] | None = None
        self._started: list[subprocess.Popen[bytes]] = []
        self.jobs: set[int] = set()

    def command(self, *extra_args: str) -> list[str]:
        """Return the flurmd command line."""
        controllers = [arg for host, port in self.controllers for arg in ("--controller", f"{host}:{port}")]
        argv = [sys.executable, "-m", "flurm.cli.flurmd", "-D", "--config", str(self.config), "-N", self.name]
        argv += controllers
        argv += ["--port", str(self.port), "--bind", "127.0.0.1", "--spool-dir", str(self.directory / "spool")]
        return [*argv, "--munge-key", str(self.key), *self.hardware, "--log-level", "debug", *extra_args]

    def configure_controllers(self, *controllers: FakeController) -> None:
        """Write these controllers' addresses to the configuration file."""
        addresses = ", ".join('"{}:{}"'.format(*controller.address) for controller in controllers)
        general = self.config.read_text().partition("[flurm.slurmd]")[0]
        self.config.write_text(f"{general}[flurm.slurmd]\ncontrollers = [{addresses}]\n")

    def share_key(self, other: FlurmdCluster) -> None:
        """Use the MUNGE key of `other`, so that both daemons belong to one cluster."""
        self.key.write_bytes(other.key.read_bytes())
        self.signer = self.controller.signer = self.node.signer = other.signer

    def start(self, *extra_args: str) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command(*extra_args), stdout=log, stderr=log)
        self.await_ready()

    def await_ready(self) -> None:
        """Wait until the daemon answers a ping, and kill it if it does not.

        The cleanup is done here because a fixture that fails before its `yield` runs no teardown.
        """
        assert self.process is not None
        self._started.append(self.process)
        try:
            self._await_ping()
        except BaseException:
            self._kill()
            raise

    def _kill(self) -> None:
        for process in self._started:
            process.kill()
            process.wait()

    def _await_ping(self) -> None:
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            try:
                self.node.call(MessageType.REQUEST_PING)
                return
            except rpc.UnreachableError:
                assert self.process is not None and self.process.poll() is None, self.log.read_text()
                assert time.monotonic() < deadline_s, self.log.read_text()
                time.sleep(0.02)

    def stop(self, signum: int = signal.SIGTERM) -> int:
        """Signal the daemon, wait for it to exit and return its exit code."""
        assert self.process is not None
        self.process.send_signal(signum)
        return self.process.wait(TIMEOUT_S)

    def launch(self, job_id: int, script: str, **changes: object) -> int:
        """Send a batch launch request and return the daemon's return code."""
        self.jobs.add(job_id)
        record = launch_request(job_id, script, str(self.work), USER.pw_uid, USER.pw_gid, **changes)
        return self.node.call_rc(MessageType.REQUEST_BATCH_JOB_LAUNCH, record)

    def wait_for_completion(self, job_id: int) -> object:
        """Wait for the daemon's REQUEST_COMPLETE_BATCH_SCRIPT for a job and return its body."""
        return self.controller.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, job_id).record

    def output(self, job_id: int) -> str:
        return (self.work / f"slurm-{job_id}.out").read_text()

    def fifo(self, name: str) -> Path:
        """Create a named pipe in the work directory, for synchronizing with a job."""
        path = self.work / name
        os.mkfifo(path)
        path.chmod(0o666)
        return path

    def close(self) -> None:
        """Abort all launched jobs, stop the daemon and the controller, and delete the directory."""
        try:
            if self.process is None or self.process.poll() is not None:
                self.start()
            for job_id in self.jobs:
                self.node.call(MessageType.REQUEST_ABORT_JOB, kill_request(job_id))
            self.stop()
        finally:
            self._kill()
            self.controller.close()
            shutil.rmtree(self.directory)


def free_port() -> int:
    return free_ports(1)[0]

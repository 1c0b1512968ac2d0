"""A test node: a launcher with a private spool, a user to run jobs as, and a queue of events."""

import os
import pwd
import queue
import shutil
import stat
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from flurm.node.event_loop import wait_readable
from flurm.node.launcher import Launcher
from flurm.node.step_events import StepEnded, StepEvent
from flurm.slurm.launch.spec import LaunchSpec

TIMEOUT_S = 20.0
USER = pwd.getpwnam("daemon") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())


def make_node_directory() -> Path:
    """Create a temporary directory that the job user can enter, with a `work` subdirectory that it owns."""
    directory = Path(tempfile.mkdtemp(prefix="flurm-node-"))
    directory.chmod(0o755)
    work = directory / "work"
    work.mkdir()
    os.chown(work, USER.pw_uid, USER.pw_gid)
    return directory


def batch_spec(job_id: int, body: str, work: Path, **changes: object) -> LaunchSpec:
    """Return the launch specification of a shell script that runs in `work` as the job user."""
    defaults: dict = {
        "job_id": job_id,
        "uid": USER.pw_uid,
        "gid": USER.pw_gid,
        "user_name": USER.pw_name,
        "script": b"#!/bin/sh\n" + body.encode(),
        "work_dir": str(work),
        "environment": ("PATH=/usr/local/bin:/usr/bin:/bin",),
        "node_list": "n1",
    }
    return LaunchSpec(**(defaults | changes))


def wait_until(condition: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    """Poll until `condition` is true, and fail on timeout."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


class LauncherHarness:
    """A launcher and the events that it has emitted."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.work = directory / "work"
        self.spool = directory / "spool"
        self.events: queue.SimpleQueue[StepEvent] = queue.SimpleQueue()
        self.seen: list[StepEvent] = []
        self._start()

    def _start(self) -> None:
        self.launcher = Launcher(self.spool, "n1", self.events.put, use_cgroups=False)
        self.launcher.start()

    def restart(self) -> None:
        """Replace the launcher with a new one that recovers from the same spool."""
        self.launcher.stop()
        self._start()
        self.launcher.recover()

    def run(self, job_id: int, script: str, **changes: object) -> StepEnded:
        """Run a script and wait for it to end."""
        self.launcher.launch(batch_spec(job_id, script, self.work, **changes))
        return self.wait_for(StepEnded, job_id)

    def wait_for[E](self, kind: type[E], job_id: int) -> E:
        """Wait for a job's next event of the given type. Other events stay in `seen`."""
        while True:
            for event in self.seen:
                if isinstance(event, kind) and event.key.job_id == job_id:
                    self.seen.remove(event)
                    return event
            self.seen.append(self.events.get(timeout=TIMEOUT_S))

    def output(self, job_id: int) -> str:
        """Return the contents of a job's default output file."""
        return (self.work / f"slurm-{job_id}.out").read_text()

    def fifo(self, name: str) -> Path:
        """Create a named pipe in the work directory, for synchronizing with a job."""
        path = self.work / name
        os.mkfifo(path)
        path.chmod(stat.S_IRWXU | stat.S_IRWXG | stat.S_IRWXO)
        return path

    def close(self) -> None:
        """Terminate running jobs, stop the launcher and delete the directory."""
        for key in self.launcher.running_steps():
            self.launcher.terminate(key.job_id, 0)
            self.wait_for(StepEnded, key.job_id)
        self.launcher.stop()
        shutil.rmtree(self.directory)


def wait_for_exit(pidfd: int) -> bool:
    """Return whether the process exits before the timeout, and close `pidfd`."""
    try:
        return bool(wait_readable([pidfd], TIMEOUT_S))
    finally:
        os.close(pidfd)

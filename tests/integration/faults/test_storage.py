"""Faults in the state directory: a full disk, a torn log and two competing controllers."""

import contextlib
import errno
import os
import resource
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from flurm.net import rpc
from protocol.constants import JobState
from tests.support.faults.daemons import (
    BASE_STATE_MASK,
    Daemons,
    RpcClient,
    RpcRejectedError,
    is_running,
    last_segment,
    used_bytes,
)
from tests.thorough import thorough_only

TMPFS_SIZE = "4m"


@thorough_only
def test_second_controller_on_state_directory_names_lock_holder():
    with Daemons() as cluster:
        holder = str(cluster.controller.pid)
        for command in ("foreground", "start"):
            second = cluster.run(command)
            assert second.returncode == 1
            assert str(cluster.state_dir) in second.stderr
            assert holder in second.stderr.split() or f"process {holder} " in second.stderr
        cluster.client.ping()


@thorough_only
def test_full_log_disk_loses_only_log_lines(tmp_path):
    """Every write to /dev/full fails with ENOSPC."""
    with Daemons() as cluster:
        cluster.kill_controller()
        cluster.log.unlink()
        cluster.log.symlink_to("/dev/full")
        cluster.start()
        cluster.wait_for_node()
        job_id = cluster.client.submit("exit 7")
        assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 7 << 8
        cluster.log.unlink()


class FillableDisk:
    """A state directory whose free space `fill` exhausts and `free` restores."""

    def __init__(self, cluster: Daemons) -> None:
        self.cluster = cluster

    def fill(self) -> None:
        raise NotImplementedError

    def free(self) -> None:
        raise NotImplementedError


class TmpfsDisk(FillableDisk):
    """A small tmpfs in the controller's private mount namespace."""

    def __init__(self, cluster: Daemons, namespace_pid: int) -> None:
        super().__init__(cluster)
        self._filler = Path(f"/proc/{namespace_pid}/root{cluster.state_dir}/filler")

    def fill(self) -> None:
        with self._filler.open("wb", buffering=0) as filler, contextlib.suppress(OSError):
            while True:
                filler.write(b"\0" * 4096)

    def free(self) -> None:
        self._filler.unlink()


class RlimitDisk(FillableDisk):
    """A full disk simulated with RLIMIT_FSIZE, which needs no privileges."""

    def fill(self) -> None:
        self._set_limit(1)

    def free(self) -> None:
        self._set_limit(resource.RLIM_INFINITY)

    def _set_limit(self, size: int) -> None:
        resource.prlimit(self.cluster.controller.pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))


@contextlib.contextmanager
def tmpfs_disk() -> Iterator[FillableDisk]:
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    cluster = Daemons()
    cluster.state_dir.mkdir()
    script = f"mount -t tmpfs -o size={TMPFS_SIZE},mode=700 tmpfs {cluster.state_dir} && echo mounted && exec sleep 300"
    holder = subprocess.Popen(["unshare", "-m", "sh", "-c", script], stdout=subprocess.PIPE)
    try:
        assert holder.stdout is not None
        if holder.stdout.readline() != b"mounted\n":
            pytest.skip("no mount namespace here")
        cluster.command_prefix = ("nsenter", "-t", str(holder.pid), "-m", "--")
        with cluster:
            yield TmpfsDisk(cluster, holder.pid)
    finally:
        cluster.close()
        holder.kill()
        holder.communicate()


@contextlib.contextmanager
def rlimit_disk() -> Iterator[FillableDisk]:
    with Daemons() as cluster:
        yield RlimitDisk(cluster)


@thorough_only
@pytest.mark.parametrize("make_disk", [tmpfs_disk, pytest.param(rlimit_disk, marks=thorough_only)])
def test_full_disk_rejects_submissions_and_recovers_without_loss(make_disk):
    with make_disk() as disk:
        cluster: Daemons = disk.cluster
        cluster.wait_for_node()
        gate = cluster.directory / "gate"
        running = cluster.client.submit(f"until test -e {gate}; do sleep 0.05; done; exit 9")
        held = {cluster.client.submit("exit 3", priority=0) for _ in range(10)}
        cluster.wait_until("the job runs", lambda: job_state(cluster.client, running) == JobState.RUNNING)

        disk.fill()
        with pytest.raises(RpcRejectedError) as excinfo:
            for _ in range(100):  # submissions succeed until the log's last page is full
                held.add(cluster.client.submit("true", priority=0))
        assert excinfo.value.code == errno.ENOSPC
        with pytest.raises(RpcRejectedError) as excinfo:
            cluster.client.submit("true # " + "x" * 200_000)
        assert excinfo.value.code == errno.ENOSPC
        sbatch = cluster.run("sbatch", "--wrap", "true")
        assert sbatch.returncode == 1
        assert sbatch.stderr == "sbatch: error: Batch job submission failed: No space left on device\n"
        assert "log_failure" in cluster.fetch_json("/health")
        gate.touch()
        assert cluster.client.jobs().keys() == held | {running}

        disk.free()
        later = cluster.client.submit("exit 4")
        jobs = cluster.wait_for_jobs({running, later})
        assert jobs[running].exit_code == 9 << 8, "the job ended while its completion could not be stored"
        assert jobs[later].exit_code == 4 << 8
        assert "log_failure" not in cluster.fetch_json("/health")

        cluster.kill_controller()
        cluster.start()
        assert cluster.client.jobs().keys() == held | {running, later}


@thorough_only
def test_job_start_that_failed_to_commit_is_retried_when_disk_has_space():
    with tmpfs_disk() as disk:
        cluster: Daemons = disk.cluster
        cluster.wait_for_node()
        due_s = int(time.time()) + 3
        delayed = cluster.client.submit("exit 6", begin_time=due_s)
        disk.fill()
        with pytest.raises(RpcRejectedError):
            while True:
                cluster.client.submit("true", priority=0)
        assert time.time() < due_s, "this machine is too slow for this test"
        failures_before = cluster.log.read_text().count("cannot commit a change to the Raft log")
        cluster.wait_until(
            "the start is refused",
            lambda: cluster.log.read_text().count("cannot commit a change to the Raft log") > failures_before,
        )
        disk.free()
        assert cluster.wait_for_jobs({delayed}, timeout_s=10)[delayed].exit_code == 6 << 8


@thorough_only
def test_startup_on_full_disk_reports_enospc():
    with tmpfs_disk() as disk:
        cluster: Daemons = disk.cluster
        cluster.kill_controller()
        disk.fill()
        with pytest.raises(AssertionError, match=r"could not be stored: .*No space left on device"):
            cluster.start()


def job_state(client: RpcClient, job_id: int) -> int:
    return client.jobs()[job_id].job_state & BASE_STATE_MASK


@thorough_only
@pytest.mark.parametrize("cut_bytes", [30, *(pytest.param(each, marks=thorough_only) for each in (1, 1000))])
def test_torn_log_keeps_jobs_acknowledged_before_the_tear(cut_bytes):
    with Daemons() as cluster:
        acknowledged: list[tuple[int, int]] = []
        enough, stop = threading.Event(), threading.Event()

        def submit() -> None:
            with contextlib.suppress(rpc.UnreachableError, RpcRejectedError):
                while not stop.is_set():
                    job_id = cluster.client.submit("true", priority=0)
                    acknowledged.append((job_id, used_bytes(last_segment(cluster))))
                    if len(acknowledged) >= 100:
                        enough.set()

        clients = [threading.Thread(target=submit) for _ in range(8)]
        for client in clients:
            client.start()
        assert enough.wait(30), cluster.tail()
        cluster.kill_controller()
        stop.set()
        for client in clients:
            client.join(30)

        segment = last_segment(cluster)
        truncated_size = used_bytes(segment) - cut_bytes
        os.truncate(segment, truncated_size)
        cluster.start()

        before_the_tear = {job_id for job_id, size in acknowledged if size <= truncated_size}
        assert len(before_the_tear) > 50
        assert before_the_tear <= cluster.client.jobs().keys()
        assert "discarded an incomplete write at the end of the Raft log" in cluster.log.read_text()
        assert cluster.client.submit("true", priority=0) in cluster.client.jobs()


@thorough_only
def test_mid_log_corruption_prevents_startup():
    """Corruption in the middle of the log is reported, and the log is not used."""
    with Daemons() as cluster:
        for _ in range(20):
            cluster.client.submit("true", priority=0)
        cluster.kill_controller()
        segment = last_segment(cluster)
        with segment.open("r+b") as file:
            file.seek(used_bytes(segment) // 2)
            file.write(b"\xff" * 8)
        before = segment.read_bytes()
        refused = cluster.run("foreground")
        assert refused.returncode == 1
        assert str(segment) in refused.stderr
        assert segment.read_bytes() == before


@thorough_only
def test_stop_ends_embedded_node_daemon_but_not_its_jobs():
    with Daemons() as cluster:
        cluster.wait_for_node()
        started, gate, finished = (cluster.directory / name for name in ("begun", "gate", "over"))
        cluster.client.submit(f"touch {started}; until test -e {gate}; do sleep 0.05; done; touch {finished}")
        cluster.wait_until("the job runs", started.exists)
        node = cluster.node_pid()
        assert cluster.run("stop").returncode == 0
        assert not is_running(node)
        gate.touch()
        cluster.wait_until("the job continues", finished.exists)


def test_error_names_directory_that_cannot_be_created():
    cluster = Daemons(log_dir="/dev/null/log")
    try:
        refused = cluster.run("foreground")
        assert refused.returncode == 1
        assert (
            refused.stderr == "Error: cannot create /dev/null/log: Not a directory; "
            "create the directory or configure a different path\n"
        )
    finally:
        cluster.close()

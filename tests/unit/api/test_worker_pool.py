"""Tests of how an executor handles jobs that are rejected, stay pending or end before their worker connects."""

import asyncio
import dataclasses
import pickle
import threading
from collections import deque
from pathlib import Path
from types import SimpleNamespace

import pytest

import flurm
from flurm.api import executor
from flurm.api.call_queue import RemoteCall
from flurm.api.options import build_script
from flurm.api.records import job_infos
from flurm.api.worker_pool import WorkerPool
from flurm.client.connection import ControllerClient
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.errno import Errno


class FakeCluster:
    """A cluster that accepts `capacity` jobs at a time, with a worker pool that has two queued calls."""

    submit_error = Errno.ESLURM_ACCOUNTING_POLICY

    def __init__(self, max_jobs, capacity=9):
        self.infos, self.capacity = [], capacity
        self.pool = WorkerPool(self, self.submit_worker, max_jobs, retries=0)
        self.calls = [RemoteCall(b"", b""), RemoteCall(b"", b"")]
        for call in self.calls:
            self.pool.add(call)
        self.pool._reconcile()

    def submit_worker(self, _):
        if sum(info.exit_code is None for info in self.infos) >= self.capacity:
            raise flurm.Refused("not now", self.submit_error)
        self.infos.append(next(job_infos(wire.JobInfo(job_id=(index := len(self.infos))))))
        return SimpleNamespace(id=index, info=lambda: self.infos[index], cancel=lambda: None)

    def update_job(self, index, **fields):
        """Change a job's fields and run one round of the pool's manager."""
        self.infos[index] = dataclasses.replace(self.infos[index], **fields)
        self.pool._reconcile()


@pytest.mark.parametrize("state", ["PREEMPTED", "NODE_FAIL"])
def test_job_that_loses_node_before_worker_connects_is_replaced(state):
    cluster = FakeCluster(max_jobs=1)
    cluster.update_job(0, state=state, exit_code=1)
    assert [job.id for job in cluster.pool.jobs] == [1]


def test_job_that_waits_for_its_lost_node_is_replaced():
    cluster = FakeCluster(max_jobs=1)
    cluster.update_job(0, state="COMPLETING", reason="NodeDown")
    assert len(cluster.infos) == 2


def test_submit_limit_throttles_executor_only_while_reached():
    cluster = FakeCluster(max_jobs=2, capacity=1)
    cluster.capacity = 2
    cluster.update_job(0, state="PREEMPTED", exit_code=1)
    assert len(cluster.pool.jobs) == 2


def test_calls_fail_while_no_job_can_be_submitted():
    cluster = FakeCluster(max_jobs=2, capacity=0)
    assert isinstance(cluster.calls[0].future.exception(0), flurm.Refused)
    cluster.capacity = 1
    cluster.pool.add(RemoteCall(b"", b""))
    cluster.pool._reconcile()
    assert len(cluster.pool.jobs) == 1


def test_temporarily_drained_partition_does_not_shrink_pool_permanently(monkeypatch):
    monkeypatch.setattr(FakeCluster, "submit_error", Errno.ESLURM_PARTITION_NOT_AVAIL)
    cluster = FakeCluster(max_jobs=2, capacity=1)
    cluster.capacity, cluster.pool._retry_submit_s = 2, 0.0
    cluster.pool._reconcile()
    assert len(cluster.pool.jobs) == 2


@pytest.mark.parametrize("has_worker", [True, False])
def test_calls_survive_token_expiry_only_with_connected_workers(has_worker, caplog):
    def raise_expired():
        raise flurm.Refused("expired", Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)

    cluster = FakeCluster(max_jobs=1)
    cluster.pool.jobs[0].info = raise_expired
    cluster.pool._worker_jobs[0].channels |= {"a line"} if has_worker else set()
    cluster.pool._reconcile()
    assert cluster.calls[0].future.done() != has_worker
    assert "cannot query the state of the executor's worker jobs: expired" in caplog.text


@pytest.mark.parametrize(
    ("reason", "is_logged"),
    [("QOSMaxWallDurationPerJobLimit", True), ("AssocMaxGRESPerJob", True), ("QOSMaxJobsPerUserLimit", False)],
)
def test_unsatisfiable_limit_is_logged(reason, is_logged, caplog):
    FakeCluster(max_jobs=1).update_job(0, reason=reason)
    assert (reason in caplog.text) == is_logged


@pytest.mark.parametrize("state", ["CANCELLED", "FAILED"])
def test_cancelled_or_failed_job_is_not_replaced(state, monkeypatch):
    monkeypatch.setattr("flurm.api.worker_pool.format_output_tail", lambda _: "")
    cluster = FakeCluster(max_jobs=64)
    cluster.update_job(0, state=state, exit_code=1)
    assert [job.id for job in cluster.pool.jobs] == [1]
    cluster.update_job(1, state=state, exit_code=1)
    assert isinstance(cluster.calls[0].future.exception(0), flurm.WorkerLost)


def test_later_calls_get_new_jobs_after_cancelled_job():
    cluster = FakeCluster(max_jobs=64)
    cluster.update_job(0, state="CANCELLED", exit_code=1)
    cluster.pool.queue.cancel()
    cluster.pool._reconcile()
    for _ in range(3):
        cluster.pool.add(RemoteCall(b"", b""))
    cluster.pool._reconcile()
    assert len(cluster.pool.jobs) == 3


def test_idle_job_cancelled_just_before_call_does_not_fail_call():
    cluster = FakeCluster(max_jobs=64, capacity=1)
    cluster.pool._worker_jobs[0].has_connected = True
    cluster.update_job(0, state="CANCELLED", exit_code=1)
    assert not cluster.calls[0].future.done()


def test_done_callback_can_abort_executor():
    cluster, has_returned = FakeCluster(max_jobs=1), threading.Event()
    cluster.pool._manager = threading.current_thread()
    cluster.calls[0].future.add_done_callback(lambda _: (cluster.pool.abort(), has_returned.set()))
    cluster.pool._worker_jobs[0].released = SimpleNamespace(is_set=bool, wait=bool)
    frames = iter([b"0", b"", pickle.dumps(1), b""])
    connection = type("Line", (), {"receive": frames.__next__, "send": lambda *_: None, "is_closed": bool})()
    threading.Thread(target=cluster.pool.serve, args=(connection,), daemon=True).start()
    assert has_returned.wait(5)


def test_signal_handler_can_abort_during_submit():
    class AbortingQueue(deque):
        def append(self, call):
            cluster.pool.abort()
            cluster.pool.queue._waiting.append(call)

    cluster, call = FakeCluster(max_jobs=1), RemoteCall(b"", b"")
    cluster.pool._manager = SimpleNamespace(join=lambda: pytest.fail("the manager thread needs the lock held here"))
    cluster.pool.queue._waiting = AbortingQueue()
    cluster.pool.add(call)
    assert call.future.done()


@pytest.fixture
def no_cluster(monkeypatch):
    """Stub the executor's controller connection and listener."""
    monkeypatch.setattr(executor, "connected", lambda _: controller)
    monkeypatch.setattr(executor, "load_nodes", lambda _: [])
    monkeypatch.setattr(executor, "WorkerListener", lambda *_: SimpleNamespace(close=lambda: None))
    controller = ControllerClient([], NoneSigner(0, 0, "here"))
    controller.variables = {}


def test_discarded_executor_leaves_no_thread(no_cluster):
    pool = flurm.Executor()._pool
    pool._wakeup.set()
    pool._manager.join(5)
    is_alive = pool._manager.is_alive()
    pool.shutdown(wait=True)
    assert not is_alive


@pytest.mark.parametrize("options", [{"max_workers": 9}, {"ntasks": 9}])
def test_max_workers_is_exposed_for_dask(no_cluster, options):
    with flurm.Executor(**options) as pool_executor:
        assert pool_executor._max_workers == 9


def test_worker_jobs_ignore_sbatch_array_and_signal_variables(no_cluster, monkeypatch):
    monkeypatch.setenv("SBATCH_ARRAY_INX", "1-5")
    monkeypatch.setenv("SBATCH_SIGNAL", "B:USR1@60")
    with flurm.Executor() as pool_executor:
        assert (pool_executor._job.array_inx, pool_executor._job.warn_signal) == (None, 0)
    with pytest.raises(ValueError, match="would end the workers"):
        flurm.Executor(signal="USR1@60")


@pytest.mark.parametrize(
    ("error_type", "waits"), [(asyncio.CancelledError, False), (SystemExit, True), (KeyError, True)]
)
def test_cancelled_task_exits_executor_without_waiting_for_calls(no_cluster, error_type, waits):
    pool_executor, waited = flurm.Executor(), []
    pool_executor.shutdown = lambda: waited.append(True)
    with pytest.raises(error_type), pool_executor:
        raise error_type
    assert bool(waited) == waits


def test_tilde_is_expanded_for_interpreter_config_and_script(no_cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "job.sh").write_text("#!/bin/sh\n")
    with flurm.Executor(python="~/python") as pool_executor:
        assert f"{tmp_path}/python -P" in pool_executor._job.script
    assert flurm.Cluster("~/flurm.toml").config == tmp_path / "flurm.toml"
    assert build_script(Path("~/job.sh")).text == "#!/bin/sh\n"

"""A controller whose processes share a thread, and one where each has its own."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm import preparing
from tests.faults.daemons import Daemons
from tests.thorough import thorough_only

DISPATCHED = "sorted({type(each.module).__name__ for each in system.processes() if each.cpu_s is not None})"


@thorough_only
def test_clients_are_served_while_a_manager_hangs_on_the_shared_thread(monkeypatch):
    monkeypatch.setenv("FLURM_RUNTIME", "dispatcher")
    with Daemons() as cluster:
        assert {"ConnectionHandler", "Consensus", "StateManager", "JobManager"} < set(cluster.evaluate(DISPATCHED))
        gate = cluster.state_dir / "gate"
        os.mkfifo(gate)
        before = cluster.metric("flurm_dispatcher_overruns_total")
        hang = f"lambda state, open=open: (open({str(gate)!r}).read(), state)[1]"
        cluster.evaluate(f"bool(system.sys_post('flurm_partition_manager', 'replace_state', {hang}))")
        with gate.open("w"):
            assert cluster.client.submit("true", priority=0) in cluster.client.jobs()
        assert cluster.metric("flurm_dispatcher_overruns_total") > before


@thorough_only
def test_a_handler_that_is_killed_while_it_waits_for_a_commit_lets_its_client_and_its_place_go():
    with Daemons() as cluster, ThreadPoolExecutor() as pool:
        cluster.await_node()
        cluster.evaluate("(__import__('gc').disable(), sys.suspend('flurm_consensus'))")
        submitted = pool.submit(cluster.client.submit, "true", priority=0)
        cluster.await_that("it waits", lambda: cluster.metric("flurm_requests_inside"))
        cluster.evaluate("[system.kill(each.pid) for each in system.processes() if getattr(each.state, 'work', 0)]")
        cluster.await_that("its place is free", lambda: not cluster.metric("flurm_requests_inside"), 10)
        assert submitted.exception(10) is not None
        cluster.evaluate("sys.resume('flurm_consensus')")
        assert cluster.client.submit("true", priority=0)


@thorough_only
def test_a_job_runs_where_every_process_has_a_thread(monkeypatch):
    monkeypatch.setenv("FLURM_RUNTIME", "threads")
    with Daemons() as cluster:
        (job,) = cluster.await_end({cluster.client.submit("true")}).values()
        assert job.exit_code == 0 and cluster.evaluate(DISPATCHED) == []


def test_a_runtime_that_there_is_not_is_refused(monkeypatch):
    monkeypatch.setenv("FLURM_RUNTIME", "fibres")
    with pytest.raises(preparing.StartFailed, match="FLURM_RUNTIME=fibres: expected dispatcher or threads"):
        preparing.runtime()

"""The controller on the shared-thread dispatcher runtime and on the thread-per-actor runtime."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.app import startup
from tests.support.faults.daemons import Daemons
from tests.thorough import thorough_only

DISPATCHED_ACTORS_EXPR = "sorted({type(each.module).__name__ for each in system.processes() if each.cpu_s is not None})"


@thorough_only
def test_clients_are_served_while_a_manager_hangs_on_the_shared_thread(monkeypatch):
    monkeypatch.setenv("FLURM_RUNTIME", "dispatcher")
    with Daemons() as cluster:
        assert {"ConnectionHandler", "Consensus", "StateManager", "JobManager"} < set(
            cluster.evaluate(DISPATCHED_ACTORS_EXPR)
        )
        gate = cluster.state_dir / "gate"
        os.mkfifo(gate)
        before = cluster.metric("flurm_dispatcher_overruns_total")
        hang = f"lambda state, open=open: (open({str(gate)!r}).read(), state)[1]"
        cluster.evaluate(f"bool(system.send_sys_request('flurm_partition_manager', 'replace_state', {hang}))")
        with gate.open("w"):
            assert cluster.client.submit("true", priority=0) in cluster.client.jobs()
        assert cluster.metric("flurm_dispatcher_overruns_total") > before


@thorough_only
def test_handler_killed_during_commit_releases_client_and_admission_slot():
    with Daemons() as cluster, ThreadPoolExecutor() as pool:
        cluster.wait_for_node()
        cluster.evaluate("(__import__('gc').disable(), sys.suspend('flurm_consensus'))")
        submitted = pool.submit(cluster.client.submit, "true", priority=0)
        cluster.wait_until("it waits", lambda: cluster.metric("flurm_requests_inside"))
        cluster.evaluate("[system.kill(each.pid) for each in system.processes() if getattr(each.state, 'work', 0)]")
        cluster.wait_until("the slot is released", lambda: not cluster.metric("flurm_requests_inside"), 10)
        assert submitted.exception(10) is not None
        cluster.evaluate("sys.resume('flurm_consensus')")
        assert cluster.client.submit("true", priority=0)


@thorough_only
def test_job_runs_on_threads_runtime(monkeypatch):
    monkeypatch.setenv("FLURM_RUNTIME", "threads")
    with Daemons() as cluster:
        (job,) = cluster.wait_for_jobs({cluster.client.submit("true")}).values()
        assert job.exit_code == 0 and cluster.evaluate(DISPATCHED_ACTORS_EXPR) == []


def test_unknown_runtime_is_rejected(monkeypatch):
    monkeypatch.setenv("FLURM_RUNTIME", "fibres")
    with pytest.raises(startup.StartupError, match="FLURM_RUNTIME=fibres: expected dispatcher or threads"):
        startup.create_runtime()

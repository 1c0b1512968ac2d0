"""Jobs with and without --fence under random faults: two runs never execute at once."""

import pytest
from msgspec.structs import replace

from flurm.core.fencing import grants, lost_runs
from flurm.simulation.tree.cluster import ClusterWorld
from flurm.simulation.tree.plan import Fault, Plan, generate_plan
from flurm.simulation.tree.world import run
from tests.thorough import thorough_only

pytestmark = thorough_only

KINDS = ("node_cut", "node_daemon", "node_power", "isolate", "split", "transfer", "process", "late", "blackout")
CUT_AND_FAILOVER = Plan(
    3,
    seconds=45,
    faults=(
        Fault(20, "node_cut", "n1", for_s=25),
        Fault(20, "node_daemon", "n2", for_s=25),
        Fault(23, "campaign", "c2"),
    ),
    fenced=True,
)


def run_until(plan, *events):
    """Return the first run with all `events`. The jobs that a fault hits depend on the seed and on string hashes."""
    for seed in range(2, 22):
        report = run(replace(plan, seed=seed))
        assert report.violations == []
        if set(events) <= report.occurrences.keys():
            return report
    pytest.fail(f"no run had all of {events}")


def test_runs_on_lost_nodes_are_frozen_before_they_are_rerun():
    assert run_until(CUT_AND_FAILOVER, "fenced run frozen", "nodes did not renew a fenced job's lease")


def test_invariant_fails_if_the_leader_does_not_wait_for_the_whole_lease(monkeypatch):
    monkeypatch.setattr(grants, "expiry_wait_s", lambda duration_s: duration_s / 3)
    faults = CUT_AND_FAILOVER.faults[:1]
    reports = (run(replace(CUT_AND_FAILOVER, seed=seed, faults=faults)) for seed in range(10))
    assert any("two runs" in violation for report in reports for violation in report.violations)


@pytest.mark.parametrize("seed", range(10))
def test_two_runs_never_execute_at_once(seed):
    plan = replace(generate_plan(seed, seconds=120, kinds=KINDS), fenced=True, programs=False)
    assert run(plan).violations == []


def test_long_loss_of_all_controllers_is_no_node_failure():
    faults = tuple(Fault(20, "power", name, for_s=60) for name in ("c1", "c2", "c3"))
    report = run_until(Plan(1, seconds=90, faults=faults, fenced=True), "fenced run frozen")
    assert "nodes did not renew a fenced job's lease" not in report.occurrences


@pytest.fixture
def long_cut(monkeypatch):
    """Return a plan in which unfenced jobs outlast the heartbeat timeout of their node, and the leader changes."""
    run_times = property(lambda world: (70.0, 80.0) if world.scheduler.now_s < 15 else (0.2, 4.0))
    monkeypatch.setattr(ClusterWorld, "run_time_range_s", run_times)
    faults = (Fault(15, "node_cut", "n1", for_s=75), Fault(65, "campaign", "c2"))
    return Plan(1, seconds=95, faults=faults, programs=False)


@pytest.mark.parametrize("seed", range(3))
def test_unfenced_job_waits_for_its_silent_node(long_cut, seed):
    assert run(replace(long_cut, seed=seed)).violations == []


def test_invariant_fails_if_an_unfenced_job_does_not_wait(long_cut, monkeypatch):
    monkeypatch.setattr(lost_runs, "with_lost_node", lambda cluster, job, node: job)
    reports = (run(replace(long_cut, seed=seed)) for seed in range(10))
    assert any("two runs" in violation for report in reports for violation in report.violations)

"""Automatic voter placement on simulated disks and networks."""

import os

import msgspec

from flurm.raft import placement
from flurm.simulation import placement_world
from flurm.simulation.faults import Fault, FaultKind, Plan, generate_placement_plan
from flurm.simulation.placement_world import PlacementWorld
from tests.thorough import THOROUGH

SEEDS = range(int(os.environ.get("FLURM_SIM_SEEDS", "500" if THOROUGH else "30")))


def run_with(*faults, spares="bcd", until_ms=3_000):
    """Return the world at a time before its faults end."""
    world = PlacementWorld(Plan(1, ("a",), tuple(spares), faults, duration_ms=until_ms))
    statuses = []
    world.call_later(until_ms, lambda: statuses.extend(m.server.status() for m in world.members.values() if m.server))
    world.run()
    return next(status for status in statuses if status.leader == status.member)


def test_no_commit_is_lost_and_the_voters_settle():
    outcomes = [placement_world.run(generate_placement_plan(seed)) for seed in SEEDS]
    assert [(outcome.seed, outcome.problem) for outcome in outcomes if outcome.problem] == []
    assert sum(outcome.wipes for outcome in outcomes) > len(SEEDS) / 2, "too few controllers became spares"
    assert sum(outcome.acknowledged for outcome in outcomes) > 20 * len(SEEDS)


def test_host_that_was_just_removed_returns_as_a_learner():
    assert placement_world.run(generate_placement_plan(393)).problem == ""


def test_simulation_detects_a_host_that_discards_its_storage_too_early(monkeypatch):
    monkeypatch.setattr(placement, "may_discard_storage", lambda own, *_: own.term > 1)
    assert any(placement_world.run(generate_placement_plan(seed)).problem for seed in range(30))


def test_follower_with_a_full_disk_counts_as_failed():
    status = run_with(Fault(FaultKind.DISK_FULL, 1_000, 4_000, ("c",)), spares="bc")
    assert status.progress["c"].stalled_ms > 1_900 > status.progress["c"].silent_ms
    assert msgspec.structs.astuple(placement.fault_tolerance(status, placement_world.TIMEOUTS)) == (0, ("c",))


def test_voter_that_stays_down_is_replaced():
    assert run_with(Fault(FaultKind.CRASH, 1_000, 4_000, ("a",))).voters == {"b", "c", "d"}

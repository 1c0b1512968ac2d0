"""Checks that the cluster simulation detects deliberate bugs, so that a clean run is meaningful."""

import re
from itertools import islice

import pytest

from flurm.simulation.tree import plan, world
from tests.support.simulation import mutants
from tests.thorough import THOROUGH, thorough_only

SEEDS = 200
SECONDS = 90.0
SITE_SEEDS, SITE_SECONDS, DETECTIONS = 300, 30.0, 3
QUICK_MUTANTS = (mutants.does_not_sync, mutants.applies_differently_on_followers)
SELECTED_MUTANTS = mutants.ALL if THOROUGH else QUICK_MUTANTS
SEEDS_WITH_LEASES = range(1, 60, 2)


def has_fault(fault_plan, kind):
    """Return whether a plan has a fault of this kind, or of any kind if `kind` is None."""
    return any(kind in (None, fault.kind) for fault in fault_plan.faults)


def plan_leader_changes(seed):
    """Cut each controller in turn off from its peers, but not from clients. Half of the plans also have slow disks."""
    names = plan.controller_names(3)
    slow_disks = [plan.Fault(2, "slow_disk", name, for_s=40, amount=0.4) for name in names if seed % 4 == 3]
    cuts = [
        plan.Fault(3 * turn, "cut", name, peer, for_s=2.5)
        for turn, name in enumerate(3 * names, start=1)
        for peer in names
        if peer != name
    ]
    return plan.Plan(seed, seconds=35, faults=(*slow_disks, *cuts))


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mutant", SELECTED_MUTANTS, ids=lambda mutant: mutant.__name__)
def test_simulation_detects_mutant(mutant, monkeypatch):
    mutant(monkeypatch)
    plans = (plan.generate_plan(seed, seconds=SECONDS) for seed in range(SEEDS))
    assert any(world.run(each).failed for each in plans if has_fault(each, mutants.NEEDED_FAULTS.get(mutant)))


@thorough_only
@pytest.mark.parametrize("mutant", mutants.LEADER_CHANGE, ids=lambda mutant: mutant.__name__)
def test_frequent_leader_changes_expose_mutant_but_not_the_real_code(mutant, monkeypatch):
    monkeypatch.setattr(world.ClusterWorld, "node_poll_interval_s", 0.05)
    with monkeypatch.context() as patch:
        mutant(patch)
        reports = (world.run(plan_leader_changes(seed)) for seed in SEEDS_WITH_LEASES)
        symptom = mutants.LEADER_CHANGE[mutant]
        failure = next((report for report in reports if symptom in "\n".join(report.violations)), None)
    assert failure
    assert world.run(failure.plan).violations == []


@thorough_only
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mutant", mutants.SITE, ids=lambda mutant: mutant.__name__)
def test_site_simulation_detects_mutant_with_several_seeds(mutant, monkeypatch):
    fault_kind, symptom = mutants.SITE[mutant]
    mutant(monkeypatch)
    plans = (plan.generate_site_plan(seed, seconds=SITE_SECONDS) for seed in range(1, 1 + SITE_SEEDS))
    reports = (world.run(p) for p in plans if has_fault(p, fault_kind))
    seeds = (report.plan.seed for report in reports if re.search(symptom, "\n".join(report.violations)))
    assert len(list(islice(seeds, DETECTIONS))) == DETECTIONS

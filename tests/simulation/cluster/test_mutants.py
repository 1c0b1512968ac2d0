"""Checks that the cluster simulation detects deliberate bugs, so that a clean run is meaningful."""

import pytest

from flurm.simulation.tree import plan, world
from tests.support.simulation import mutants
from tests.thorough import THOROUGH

SEEDS = 200
SECONDS = 90.0
QUICK_MUTANTS = (mutants.does_not_sync, mutants.applies_differently_on_followers)
SELECTED_MUTANTS = mutants.ALL if THOROUGH else QUICK_MUTANTS


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mutant", SELECTED_MUTANTS, ids=lambda mutant: mutant.__name__)
def test_simulation_detects_mutant(mutant, monkeypatch):
    mutant(monkeypatch)
    assert any(world.run(plan.generate_plan(seed, seconds=SECONDS)).failed for seed in range(SEEDS))

"""Planted bugs are found: a simulation that finds nothing proves nothing unless it would."""

import pytest

from flurm.simulation.tree import plan, world
from tests.sim import mutants
from tests.thorough import THOROUGH

SEEDS = 200
SECONDS = 90.0
QUICK = (mutants.does_not_sync, mutants.applies_differently_on_followers)
TRIED = mutants.ALL if THOROUGH else QUICK


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mutant", TRIED, ids=lambda mutant: mutant.__name__)
def test_a_planted_bug_is_found(mutant, monkeypatch):
    mutant(monkeypatch)
    assert any(world.run(plan.make(seed, seconds=SECONDS)).failed for seed in range(SEEDS))

"""Nodes on demand in the simulated tree: whatever goes wrong, every job ends, and then no node is left on."""

from __future__ import annotations

import msgspec
import pytest

from flurm.simulation.tree import plan, world
from tests.thorough import thorough_only


@pytest.mark.parametrize("seed", range(6))
@thorough_only
def test_nothing_waits_for_ever_for_a_node_that_does_not_come(seed):
    report = world.run(msgspec.structs.replace(plan.make(seed, seconds=60), on_demand=True))
    assert not report.failed, report.violations
    assert report.jobs > 5 and any("/suspend" in line for line in report.trail)

"""Simulate on-demand nodes under faults: every job must end, and then every node must power down."""

import msgspec
import pytest

from flurm.simulation.tree import plan, world
from tests.thorough import thorough_only


@pytest.mark.parametrize("seed", range(6))
@thorough_only
def test_no_job_waits_forever_for_node_that_fails_to_boot(seed):
    report = world.run(msgspec.structs.replace(plan.generate_plan(seed, seconds=60), on_demand=True))
    assert not report.failed, report.violations
    assert report.jobs > 5 and any("/suspend" in line for line in report.trail)

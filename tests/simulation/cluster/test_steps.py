"""Simulates job steps under faults: none is created twice, none shares cores, and all end."""

import msgspec
import pytest

from flurm.simulation.tree import plan, world
from tests.thorough import THOROUGH, thorough_only

pytestmark = thorough_only


@pytest.mark.parametrize("seed", range(20 if THOROUGH else 1))
def test_step_invariants_hold_under_random_faults(seed):
    report = world.run(msgspec.structs.replace(plan.generate_plan(seed, seconds=60), steps=True))
    assert not report.failed, report.violations
    step_ops = [op for op in report.history if op.kind == "step"]
    assert sum(op.code == 0 for op in step_ops) > 10, [op.code for op in step_ops]

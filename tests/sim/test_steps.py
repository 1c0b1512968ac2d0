"""Steps in the simulated tree: whatever goes wrong, none is given twice, none has another one's cores, and all end."""

from __future__ import annotations

import msgspec
import pytest

from flurm.simulation.tree import plan, world
from tests.thorough import THOROUGH


@pytest.mark.parametrize("seed", range(20 if THOROUGH else 1))
def test_steps_share_their_job_whatever_goes_wrong(seed):
    report = world.run(msgspec.structs.replace(plan.make(seed, seconds=60), steps=True))
    assert not report.failed, report.violations
    asked = [op for op in report.history if op.kind == "step"]
    assert sum(op.code == 0 for op in asked) > 10, [op.code for op in asked]

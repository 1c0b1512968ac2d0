"""A short run of the node fault benchmark against Slurm and FLURM."""

import asyncio

import pytest

from bench.node_faults.__main__ import missing_requirement
from bench.node_faults.driver import measure
from bench.node_faults.plan import make_plan
from tests.thorough import thorough_only

MISSING = missing_requirement()


@pytest.mark.slurm
@pytest.mark.skipif(bool(MISSING), reason=str(MISSING))
@pytest.mark.timeout(600)
@thorough_only
def test_short_run_measures_work_and_recovery_on_both_sides():
    results = asyncio.run(measure(make_plan(seed=1, seconds=60), ["slurm", "flurm"]))
    for result in results.values():
        assert result.states["COMPLETED"] and any(score.useful_s for score in result.scores)
        assert all(result.recoveries.values())

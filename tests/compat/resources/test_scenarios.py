"""FLURM allocates and displays the resources of jobs and steps like slurmctld and slurmd."""

import pytest

from tests.support.accounting.sandbox import Deployment
from tests.support.resources.allocation_table import SCENARIO_DIR
from tests.support.scheduling.scenario import REAL_SLURM, assert_matches_golden, distinct_recordings
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
ALL_CASES = sorted(
    (e.name, path.name[-5:]) for e in SCENARIO_DIR.iterdir() for path in SCENARIO_DIR.glob(f"golden/{e.name}.*")
)
MIXED_CASES = [(name, release) for name in ("gpus", "counted", "hetjobs", "visible") for release in ("22.05", "24.11")]
DEFAULT_CASES = {("gpus", "24.11")}


@pytest.mark.keys(
    "AccountingStorageTRES", "AllowSpecResourcesUsage", "DefCpuPerGPU", "DefMemPerGPU", "GresTypes",
    "NodeName.CoreSpecCount", "NodeName.CpuSpecList", "NodeName.Gres", "NodeName.MemSpecLimit",
    "PartitionName.DefCpuPerGPU", "PartitionName.DefMemPerGPU",
)  # fmt: skip
@pytest.mark.parametrize(
    ("name", "release"),
    [pytest.param(*e, marks=[] if e in DEFAULT_CASES else thorough_only) for e in distinct_recordings(ALL_CASES)],
)
def test_scenario_matches_golden_on_flurmd(name, release):
    assert_matches_golden(name, release, Deployment("embedded", controller="flurm"))


class TestMixedDaemons:
    @pytest.mark.parametrize(("name", "release"), distinct_recordings(MIXED_CASES))
    def test_scenario_matches_golden_with_real_slurmd_and_slurmdbd(self, name, release):
        assert_matches_golden(name, release, REAL_SLURM._replace(controller="flurm"))


@pytest.mark.goldens
class TestRealSlurm:
    @pytest.mark.parametrize(("name", "release"), ALL_CASES)
    def test_real_slurm_still_matches_golden(self, name, release):
        assert_matches_golden(name, release, REAL_SLURM)

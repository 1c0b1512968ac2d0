"""FLURM starts, delays and rejects the same jobs as slurmctld, with the same reasons and priorities."""

import pytest

from tests.support.accounting.sandbox import Deployment
from tests.support.scheduling import scenario
from tests.support.scheduling.scenario import assert_matches_golden
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
RECORDED = sorted(tuple(each.name.split(".", 1)) for each in (scenario.SCENARIO_DIR / "golden").iterdir())
QUICK_CASES = {"priority.22.05"}
CASES = [
    pytest.param(*each, marks=[] if ".".join(each) in QUICK_CASES else [thorough_only])
    for each in scenario.distinct_recordings(RECORDED)
]


@pytest.mark.keys(
    "AccountingStorageEnforce.limits", "AccountingStorageEnforce.qos", "PartitionName.AllowQos",
    "PartitionName.DenyQos", "PartitionName.PriorityJobFactor", "PartitionName.TRESBillingWeights",
    "PriorityWeightAssoc", "PriorityWeightJobSize", "PriorityWeightPartition", "PriorityWeightQOS",
    "PriorityWeightTRES",
)  # fmt: skip
@pytest.mark.parametrize(("name", "release"), CASES)
def test_with_flurmd(name, release):
    assert_matches_golden(name, release, Deployment("embedded", controller="flurm"))


class TestOtherDeployments:
    @pytest.mark.parametrize(("name", "release"), [
        ("gang", "22.05"), ("suspend", "24.11"), ("qos_limits", "22.05"), ("reserved_time", "24.11"),
        ("preempt_partitions", "24.11"),
    ])  # fmt: skip
    def test_with_real_slurmd_and_slurmdbd(self, name, release):
        assert_matches_golden(name, release, scenario.REAL_SLURM._replace(controller="flurm"))

    @pytest.mark.parametrize("name", ["cron", "priority", "reservations"])
    def test_with_flurm_client_commands(self, name):
        assert_matches_golden(
            name, "24.11" if name == "cron" else "22.05", Deployment("embedded", controller="flurm"), own_commands=True
        )


@pytest.mark.goldens
class TestRealSlurm:
    @pytest.mark.parametrize(("name", "release"), RECORDED)
    def test_real_slurm_matches_golden(self, name, release):
        assert_matches_golden(name, release, scenario.REAL_SLURM)

"""What a 0 in a partition's line means."""

import pytest

from flurm.core.records.enums import Refusal
from tests.scheduling.site import Site


@pytest.mark.parametrize("asked", [{}, {"time_min_min": 3}, {"partitions": ("zero", "debug")}])
def test_without_a_default_time_a_job_has_to_name_its_own(asked):
    site = Site("PartitionName=zero Nodes=ALL DefaultTime=0")
    assert site.submit(minutes=None, partition="zero", **asked) is Refusal.INVALID_TIME_LIMIT
    assert site.states(site.run(minutes=5, partition="zero", **asked)) == "RUNNING"
    assert site.states(site.run(minutes=None, partitions=("debug", "zero"))) == "RUNNING"


@pytest.mark.parametrize("limit", ["MaxTime", "MaxCPUsPerNode"])
def test_a_partition_with_a_limit_of_nothing_starts_no_job(limit):
    site = Site(f"PartitionName=zero Nodes=ALL {limit}=0")
    site.run(minutes=None, partition="zero")
    assert not site.cluster.active and not site.cluster.ended
    assert site.job(site.run(minutes=None, partitions=("zero", "debug"))).partition == "debug"


def test_no_default_of_cpus_for_a_gpu_is_taken():
    assert (
        Site("PartitionName=zero Nodes=ALL DefCpuPerGPU=0").cluster.partitions
        == Site("PartitionName=zero Nodes=ALL").cluster.partitions
    )

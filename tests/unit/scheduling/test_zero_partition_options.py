"""Tests for partition options that are set to 0."""

import pytest

from flurm.core.records.enums import Refusal
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.parametrize("options", [{}, {"time_min_min": 3}, {"partitions": ("zero", "debug")}])
def test_zero_default_time_requires_explicit_time_limit(options):
    site = SchedulingSite("PartitionName=zero Nodes=ALL DefaultTime=0")
    assert site.submit(minutes=None, partition="zero", **options) is Refusal.INVALID_TIME_LIMIT
    assert site.states(site.run(minutes=5, partition="zero", **options)) == "RUNNING"
    assert site.states(site.run(minutes=None, partitions=("debug", "zero"))) == "RUNNING"


@pytest.mark.parametrize("limit", ["MaxTime", "MaxCPUsPerNode"])
def test_partition_with_zero_limit_starts_no_jobs(limit):
    site = SchedulingSite(f"PartitionName=zero Nodes=ALL {limit}=0")
    site.run(minutes=None, partition="zero")
    assert not site.cluster.active and not site.cluster.ended
    assert site.job(site.run(minutes=None, partitions=("zero", "debug"))).partition == "debug"


def test_zero_def_cpu_per_gpu_means_unset():
    assert (
        SchedulingSite("PartitionName=zero Nodes=ALL DefCpuPerGPU=0").cluster.partitions
        == SchedulingSite("PartitionName=zero Nodes=ALL").cluster.partitions
    )

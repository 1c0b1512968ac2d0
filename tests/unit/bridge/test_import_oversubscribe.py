"""Tests of importing jobs from partitions that oversubscribe cores."""

import pytest
from msgspec.structs import replace

from protocol.constants import JobShared
from tests.support.bridge.import_builders import running_job_info
from tests.support.bridge.imported_cloud import ImportedCloudCluster


@pytest.mark.parametrize(("oversubscribe", "whole_nodes"), [("FORCE:2", False), ("FORCE:1", True)])
def test_exclusive_job_keeps_whole_node_unless_oversubscribe_is_forced(oversubscribe, whole_nodes):
    job = running_job_info(7, partition="two", shared=JobShared.OK)
    job = replace(job, job_resrcs=replace(job.job_resrcs, whole_node=1))
    site = ImportedCloudCluster(job, lines=(f"PartitionName=two Nodes=n1 OverSubscribe={oversubscribe}",))
    assert site.job(7).allocation.whole_nodes == whole_nodes

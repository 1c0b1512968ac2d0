"""Jobs that a slurmctld has given cores in common."""

import pytest
from msgspec.structs import replace

from protocol.constants import JobShared
from tests.bridge.importing import running
from tests.bridge.test_importing_power import Imported


@pytest.mark.parametrize(("sharing", "is_closed"), [("FORCE:2", False), ("FORCE:1", True)])
def test_an_exclusive_job_keeps_its_node_closed_unless_sharing_is_forced(sharing, is_closed):
    job = running(7, partition="two", shared=JobShared.OK)
    job = replace(job, job_resrcs=replace(job.job_resrcs, whole_node=1))
    site = Imported(job, lines=(f"PartitionName=two Nodes=n1 OverSubscribe={sharing}",))
    assert site.job(7).allocation.whole_nodes == is_closed

"""`scontrol update` of a job with `Partition=` and no name."""

import pytest

from protocol import messages as wire
from protocol.constants import MessageType as M
from tests.scheduling.site import Site


@pytest.mark.parametrize(("default", "left"), [("YES", ("c",)), ("NO", ("a", "b"))])
def test_the_job_goes_to_the_default_partition_and_keeps_its_own_where_there_is_none(default, left):
    site = Site(*(f"PartitionName={each} Nodes=ALL State=DOWN" for each in ("a", "b", f"c Default={default}")))
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.delete("debug"))
    job = site.run(partitions=("a", "b"))
    site.ask(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job, partition=""), 0)
    assert site.job(job).spec.partitions == left

"""`scontrol update` of a job with `Partition=` and no name."""

import pytest

from protocol import messages as wire
from protocol.constants import MessageType as M
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.parametrize(("default", "expected"), [("YES", ("c",)), ("NO", ("a", "b"))])
def test_empty_partition_selects_default_or_keeps_current(default, expected):
    site = SchedulingSite(
        *(f"PartitionName={definition} Nodes=ALL State=DOWN" for definition in ("a", "b", f"c Default={default}"))
    )
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.delete("debug"))
    job = site.run(partitions=("a", "b"))
    site.send_rpc(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job, partition=""), 0)
    assert site.job(job).spec.partitions == expected

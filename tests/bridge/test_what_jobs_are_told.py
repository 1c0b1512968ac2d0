"""What reaches a job or its user of limits, licenses and lost nodes."""

from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import MessageType as M
from tests.bridge.sent import description
from tests.scheduling.site import Site


def test_no_update_puts_the_least_time_beyond_the_partitions_default():
    site = Site("PartitionName=brief Nodes=ALL DefaultTime=10")
    job_id = site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(partition="brief", priority=0)).job_id
    reply = site.ask(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job_id, time_min=11))
    assert reply.code is Refusal.INVALID_TIME_MIN_LIMIT

"""A user's job cannot run in a RootOnly partition, whether moved there or already pending there."""

from protocol.auth import Signer
from protocol.constants import JobState, MessageType
from protocol.errno import Errno
from protocol.job_reasons import JobReason
from protocol.messages import JobDescription
from tests.support.faults.daemons import Daemons, RpcClient

USER = 65534
PARTITIONS = """
[[flurm.partitions]]
name = "open"
default = true
[[flurm.partitions]]
name = "admins"
root_only = true
[[flurm.partitions]]
name = "flip"
"""


def test_user_job_cannot_run_in_root_only_partition():
    cluster = Daemons()
    cluster.config.write_text(cluster.config.read_text() + PARTITIONS)
    with cluster:
        cluster.wait_for_node()
        user = RpcClient(cluster.address, Signer(cluster.signer.key, USER, USER))
        owner = {"user_id": USER, "group_id": USER}
        moved = user.submit("true", priority=0, partition="open", **owner)
        response = user.request(
            MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id_str=str(moved), partition="admins")
        )
        assert response.return_code == Errno.ESLURM_ACCESS_DENIED
        assert cluster.client.jobs()[moved].partition == "open"

        waiting = user.submit("true", priority=0, partition="flip", **owner)
        result = cluster.run("scontrol", "update", "partitionname=flip", "rootonly=yes")
        assert result.returncode == 0, result.stderr
        cluster.client.request(
            MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id_str=str(waiting), priority=0xFFFFFFFF)
        )
        other = cluster.client.submit("true")
        cluster.wait_until("another job has run", lambda: cluster.client.jobs()[other].job_state == JobState.COMPLETE)
        job = cluster.client.jobs()[waiting]
        assert (job.job_state, job.state_reason) == (JobState.PENDING, JobReason.PART_CONFIG)

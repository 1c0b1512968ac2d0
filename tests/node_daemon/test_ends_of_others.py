"""A slurmd below this node in a step's tree tells its end here."""

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobAccounting, StepComplete
from tests.node_daemon.controller import whole


def test_the_end_of_a_slurmd_is_acknowledged_only_once_a_controller_has_it(cluster):
    told = StepComplete(whole(7, 0), 2, 8, 3 << 8, JobAccounting(1, 5))
    assert cluster.node.code(MessageType.REQUEST_STEP_COMPLETE, told) == 0
    heard = cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record
    assert (heard.range_first, heard.range_last, heard.step_rc, heard.jobacct.user_cpu_sec) == (2, 8, 3 << 8, 5)

    cluster.controller.close()
    assert cluster.node.code(MessageType.REQUEST_STEP_COMPLETE, told) == Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR

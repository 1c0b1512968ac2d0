"""Tests of relaying the step completion of a slurmd that is below this node in the step's tree."""

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobAccounting, StepComplete
from tests.support.flurmd.fake_controller import make_step_id
from tests.thorough import thorough_only

pytestmark = thorough_only


def test_relayed_completion_is_acknowledged_only_after_controller_has_it(cluster):
    completion = StepComplete(make_step_id(7, 0), 2, 8, 3 << 8, JobAccounting(1, 5))
    assert cluster.node.call_rc(MessageType.REQUEST_STEP_COMPLETE, completion) == 0
    relayed = cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record
    assert (relayed.range_first, relayed.range_last, relayed.step_rc, relayed.jobacct.user_cpu_sec) == (2, 8, 3 << 8, 5)

    cluster.controller.close()
    assert (
        cluster.node.call_rc(MessageType.REQUEST_STEP_COMPLETE, completion)
        == Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR
    )

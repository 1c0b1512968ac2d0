"""Helpers that `integration/flurmd/test_srun_launch.py` shares with other test modules."""

from protocol.auth import Signer
from protocol.constants import MessageType
from tests.support.flurmd.fake_controller import NodeClient
from tests.support.flurmd.fixtures import USER

LAUNCH = MessageType.REQUEST_LAUNCH_TASKS


def launch_tasks(cluster, record, uid=USER.pw_uid):
    """Send a task launch request as `uid` and return the daemon's return code."""
    node = NodeClient(cluster.node.address, Signer(cluster.signer.key, uid, uid))
    return node.call(LAUNCH, record).body.return_code

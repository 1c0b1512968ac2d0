"""The Slurm requests that the gateway relays. Each then gets the same permission checks as on the cluster's network.

Missing on purpose: whatever needs a connection back to the client (`srun`, `salloc`), issues another credential, or
administers the cluster, except to drain and resume nodes.
"""

from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType, NodeStateFlag
from protocol.extensions import TO_CONTROLLER, TO_NODE
from protocol.messages.nodes import NodeUpdate

CONTROLLER_REQUESTS = frozenset({
    MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_JOB_WILL_RUN, MessageType.REQUEST_UPDATE_JOB,
    MessageType.REQUEST_KILL_JOB, MessageType.REQUEST_KILL_JOBS, MessageType.REQUEST_CANCEL_JOB_STEP,
    MessageType.REQUEST_JOB_REQUEUE, MessageType.REQUEST_TOP_JOB,
    MessageType.REQUEST_JOB_INFO, MessageType.REQUEST_JOB_INFO_SINGLE, MessageType.REQUEST_JOB_USER_INFO,
    MessageType.REQUEST_JOB_STATE, MessageType.REQUEST_JOB_STEP_INFO, MessageType.REQUEST_BATCH_SCRIPT,
    MessageType.REQUEST_PRIORITY_FACTORS, MessageType.REQUEST_SHARE_INFO, MessageType.REQUEST_ASSOC_MGR_INFO,
    MessageType.REQUEST_NODE_INFO, MessageType.REQUEST_NODE_INFO_SINGLE, MessageType.REQUEST_PARTITION_INFO,
    MessageType.REQUEST_RESERVATION_INFO, MessageType.REQUEST_LICENSE_INFO, MessageType.REQUEST_FED_INFO,
    MessageType.REQUEST_BUILD_INFO, MessageType.REQUEST_PING,
})  # fmt: skip
CONTROLLER_EXTENSIONS = {address: row for address, row in TO_CONTROLLER.items() if row.is_relayed}
NODE_EXTENSIONS = {address: row for address, row in TO_NODE.items() if row.is_relayed}
ACCOUNTING_QUERIES = frozenset({Dbd.DBD_GET_JOBS_COND, Dbd.DBD_GET_TRES, Dbd.DBD_GET_QOS, Dbd.DBD_GET_FEDERATIONS})


def only_resumes(update: object) -> bool:
    """Return whether the body of a REQUEST_UPDATE_NODE returns nodes to service and changes nothing else."""
    if not isinstance(update, NodeUpdate):
        return False
    return update == NodeUpdate(node_names=update.node_names, node_state=int(NodeStateFlag.RESUME))

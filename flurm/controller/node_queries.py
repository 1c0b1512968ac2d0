"""The controller's blocking queries to nodes, for the web UI and notifications.

A query about a job is made as the job's owner, so the node checks ownership and reads files with that user's
permissions. The controller itself never opens a user's files.
"""

from flurm.controller.base_environment import BaseEnvironment
from flurm.core.records.jobs import Job
from flurm.net import rpc
from protocol.auth import ANY, Identity
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.job_output import CHUNK_BYTES
from protocol.schema import Record
from protocol.versions import OLDEST


def query_node(
    env: BaseEnvironment,
    name: str,
    msg_type: int,
    request: Record | None,
    job: Job | None,
    timeout_s: float,
    max_reply_bytes: int = 2 * CHUNK_BYTES,
) -> Record | int:
    """Send a request as the owner of `job`, or else as the controller, and return the reply or an error number."""
    node, signer = env.published.cluster.nodes.get(name), env.authority.signer
    if node is None or node.facts is None:
        return Errno.ESLURM_INVALID_NODE_NAME
    if msg_type == MessageType.REQUEST_FORWARD_DATA and not node.facts.is_flurm:
        return Errno.ESLURM_NOT_SUPPORTED  # Slurm's slurmd serves none of FLURM's own requests.
    if job is not None:
        signer = env.authority.signer_as(Identity(job.spec.user_id, job.spec.group_id, name=job.spec.user_name))
    try:
        reply = env.call_node(
            (node.address or node.hostname or name, node.port), msg_type, request,
            version=node.facts.protocol_version or OLDEST, signer=signer, restrict_uid=env.node_uids.get(name, ANY),
            timeout_s=timeout_s, limit=max_reply_bytes,
        ).body  # fmt: skip
    except rpc.UnreachableError, ProtocolError:
        return Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
    return Errno.SLURM_UNEXPECTED_MSG_ERROR if reply is None else getattr(reply, "return_code", 0) or reply

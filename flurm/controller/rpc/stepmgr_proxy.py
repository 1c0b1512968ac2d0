"""Proxies a request to the stepmgr node of an imported job (`flurm.bridge.jobs.stepmgr`)."""

from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.replies import rc_response
from flurm.controller.base_environment import BaseEnvironment
from flurm.core.records.nodes import Node
from flurm.net.rpc import UnreachableError
from flurm.slurm import name_service
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages import ReturnCode
from protocol.schema import Record
from protocol.versions import Version


def proxy_to_stepmgr(
    node: Node, msg_type: int, record: Record | None, version: int, env: BaseEnvironment
) -> RpcResponse:
    """Send a client's request to a stepmgr node, and return the node's return code as the response.

    `version` is the client's protocol version. The call blocks for less time than the client waits.
    """
    node_version = (node.facts and node.facts.protocol_version) or Version.V24_05
    daemon_uid = env.node_uids.get(node.name, name_service.uid_of(env.config.slurmd_user or "root") or 0)
    try:
        body = env.call_node(
            (node.address or node.hostname or node.name, node.port),
            msg_type,
            record,
            version=min(max(version, Version.V24_11), node_version),
            signer=env.authority.signer,
            restrict_uid=daemon_uid,
            timeout_s=env.config.message_timeout / 2,
        ).body
    except UnreachableError, ProtocolError:
        return rc_response(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
    return rc_response(body.return_code if isinstance(body, ReturnCode) else Errno.SLURM_UNEXPECTED_MSG_ERROR)

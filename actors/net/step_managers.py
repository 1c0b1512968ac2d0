"""Passing a request on to the node that manages the steps of an imported job (`flurm.bridge.jobs.managed`)."""

from __future__ import annotations

from actors.surroundings import Surroundings
from flurm.bridge import users
from flurm.bridge.calls import Answer
from flurm.bridge.replies import number
from flurm.core.records.nodes import Node
from flurm.net.rpc import Unreachable
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages import ReturnCode
from protocol.schema import Record
from protocol.versions import Version

__all__ = ["ask_manager"]


def ask_manager(node: Node, msg_type: int, record: Record | None, version: int, env: Surroundings) -> Answer:
    """Its error number, for the client that has asked in `version`. It waits, less long than that client does."""
    of_the_node = (node.facts and node.facts.protocol_version) or Version.V24_05
    reader = env.node_uids.get(node.name, users.uid_of(env.config.slurmd_user or "root") or 0)
    try:
        body = env.call_node(
            (node.address or node.hostname or node.name, node.port), msg_type, record,
            version=min(max(version, Version.V24_11), of_the_node), signer=env.authority.signer, restrict_uid=reader,
            timeout_s=env.config.message_timeout / 2,
        ).body  # fmt: skip
    except (Unreachable, ProtocolError):
        return number(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
    return number(body.return_code if isinstance(body, ReturnCode) else Errno.SLURM_UNEXPECTED_MSG_ERROR)

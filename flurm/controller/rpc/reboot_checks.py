"""The step of `flurm drain --reboot` that makes sure that each node will come back by itself."""

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.node_queries import query_node
from flurm.core.commands import DrainNodes
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.select.node_names import known_nodes
from flurm.util.threads import create_thread_pool
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.extensions import decode_reply, encode_request
from protocol.pauses import StartsAtBoot

TIMEOUT_S, MAX_PARALLEL_REQUESTS, MAX_NODES = 4.0, 32, 64


def check_reboot(env: BaseEnvironment, command: DrainNodes) -> Rejected | None:
    """Ask the nodes, and return a refusal unless a service starts the daemon of each at boot. This blocks."""
    names = known_nodes(env.published.cluster, command.names) or []
    if len(names) > MAX_NODES:
        return Rejected(Refusal.INVALID_ARGUMENT, f"--reboot takes at most {MAX_NODES} nodes")
    with create_thread_pool("asks a node about its service", MAX_PARALLEL_REQUESTS) as pool:
        problem = next(filter(None, pool.map(lambda name: _find_problem(env, name), names)), None)
    return Rejected(Refusal.DISABLED, f"{problem}; nothing was changed") if problem else None


def _find_problem(env: BaseEnvironment, name: str) -> str | None:
    request = StartsAtBoot()
    reply = query_node(env, name, MessageType.REQUEST_FORWARD_DATA, encode_request(request), None, TIMEOUT_S)
    if reply in (Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR, Errno.ESLURM_INVALID_NODE_NAME):
        return f"{name} does not answer, so it cannot be rebooted"
    try:
        if not isinstance(reply, int) and decode_reply(request, reply):
            return None
    except ProtocolError as error:
        return f"the answer of {name} cannot be read: {error}"
    if isinstance(reply, int):
        return f"{name} runs slurmd; drain it without --reboot, and reboot it yourself"
    return (
        f"no enabled systemd service starts FLURM on {name}, so it would not come back; drain it without --reboot, "
        "reboot it yourself, start FLURM there and run `flurm resume`"
    )

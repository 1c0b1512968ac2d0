"""Decides how wide jobs' terminations and a large cluster's pings go through Slurm's forwarding tree (TreeWidth).

The controller contacts only the first node of each branch, which forwards the request and collects the replies. The
tree is only a shortcut: every node that does not confirm the request in time then gets it directly, and a failure in
the tree never counts against a node.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from flurm.controller.agent.tasks import AgentRpc, AgentTask, TaskKind
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.net.fanout import RpcOutcome
from flurm.net.rpc import RpcResponse, decode_response
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.forward import compute_tree_depth, split_branches
from protocol.frame import Forward
from protocol.hostlist import fold
from protocol.messages import PingResponse, ReturnCode

MIN_NODES = 64
"""With fewer nodes, direct requests are fast enough."""
LARGE_CLUSTER_NODES = 512
"""From this size on, pinging each node directly would take a noticeable part of the controller's time."""
TIMEOUT_S = 3.0
"""How long the controller waits for a branch, and so the longest that a dead node delays the nodes behind it."""
_RELAY_TIMEOUT_MS = 2000
"""flurmd divides this among all levels of a branch. A relay that waits longer only causes direct requests."""
_DIRECT_ONLY = NodeFlag.NO_RESPOND | NodeFlag.CLOUD | NodeFlag.DYNAMIC_NORM | NodeFlag.DYNAMIC_FUTURE
"""Such a node would stall its branch, or other nodes may not know its address."""
_CONFIRMING_CODES = (0, Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)


def forwardable_tasks(tasks: Sequence[AgentTask], cluster: Cluster, tree_width: int) -> list[AgentTask]:
    """Return those of one effect's tasks that should go through the forwarding tree."""
    if len(tasks) < max(MIN_NODES, tree_width + 1) or tasks[0].kind is not TaskKind.TERMINATE:
        return []
    job = cluster.jobs.get(tasks[0].job_id)
    # The controller cannot withdraw a request that is delayed in the tree, which could then kill the job's next run.
    # A finished job can still be requeued, but a stalled relay is one of its nodes and so keeps it completing.
    if job is None or not job.state.is_finished or job.is_recurring:
        return []
    names = {node.name for node in cluster.nodes_in(job.completing) if node.facts and not node.flags & _DIRECT_ONLY}
    return [task for task in tasks if task.node in names]


def is_large_cluster(cluster: Cluster) -> bool:
    """Return whether a cluster has so many nodes that its pings should be forwarded."""
    return len(cluster.nodes) >= LARGE_CLUSTER_NODES


def forwardable_pings(names: Sequence[str], cluster: Cluster, tree_width: int, heartbeat: int) -> list[AgentTask]:
    """Return the pings of these responsive nodes that should share one branch.

    The first node changes with the number of the `heartbeat`, so the controller contacts each one directly in turn.
    """
    if len(cluster.nodes) <= tree_width:
        return []
    nodes = [node for node in map(cluster.nodes.__getitem__, names) if node.facts and not node.flags & _DIRECT_ONLY]
    first = heartbeat % max(len(nodes), 1)
    return [AgentTask(TaskKind.PING, node.name) for node in nodes[first:] + nodes[:first]]


def branches_of(requests: Mapping[str, AgentRpc], tree_width: int) -> Iterator[Sequence[str]]:
    """Split the node names into branches that have the same message type, protocol version and daemon user."""
    groups = defaultdict(list)
    for name, request in requests.items():
        groups[request.msg_type, request.version, request.uid].append(name)
    for (msg_type, version, _), names in groups.items():
        yield from [names] if msg_type == MessageType.REQUEST_PING else split_branches(names, tree_width, version)


def forward_header(names: Sequence[str], tree_width: int) -> Forward | None:
    """Return the header that asks a node to forward a request to the named nodes, if there are any."""
    if not names:
        return None
    depth = compute_tree_depth(len(names), tree_width) + 1
    return Forward(fold(names), _RELAY_TIMEOUT_MS, tree_width, tree_depth=depth, count=len(names))


def confirmed_responses(outcome: RpcOutcome, head: str, address: tuple[str, int]) -> dict[str | None, RpcResponse]:
    """Return the responses of the nodes that accepted the request which was sent to `head`, by node name."""
    if not isinstance(outcome, bytes):
        return {}
    try:
        own = decode_response(outcome, address)
    except ProtocolError:
        return {}  # The direct request reports the error if it persists.
    responses = {item.node_name: RpcResponse(own.frame, item.msg_type, item.body) for item in own.frame.ret_list}
    return {
        name: response
        for name, response in (*responses.items(), (head, own))
        if isinstance(response.body, PingResponse)
        or (isinstance(response.body, ReturnCode) and response.body.return_code in _CONFIRMING_CODES)
    }

"""The controller's side of the built-in node health checks (`protocol.node_health`)."""

from __future__ import annotations

import errno

import msgspec

from flurm.bridge.authorization import is_daemon
from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall, RpcResponse, to_job_manager
from flurm.bridge.replies import rc_response
from flurm.config import Config
from flurm.core.nodes.health.evidence import decide_on_health
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU
from flurm.core.records.nodes import Node
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import ForwardData, ReturnCodeText
from protocol.node_health import HealthChecks, HealthReport, from_request


def checks_for(node: Node, config: Config) -> HealthChecks:
    """Return the checks that a node must pass."""
    return HealthChecks(
        config.quarantine_check_mounts,
        config.quarantine_check_disks,
        config.quarantine_min_free_space,
        sum(device.count for device in node.devices if device.name == GPU) if config.quarantine_check_gpus else 0,
        config.quarantine_check_timeout,
    )


def nodes_to_check(cluster: Cluster, interval_s: int, second: int) -> list[str]:
    """Return the flurmd nodes to check in one second, so that each round is spread over the interval."""
    nodes = map(cluster.nodes.__getitem__, cluster.node_order[second % interval_s :: interval_s])
    return [node.name for node in nodes if node.is_up and node.facts is not None and node.facts.supervises_runs]


def handle_report(request: ForwardData, context: Context) -> RpcResponse | ManagerCall:
    """Act on the result of a node's checks, or tell it which to run. A result that changes nothing is not logged."""
    cluster = context.cluster
    if not is_daemon(context):
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if (report := from_request(request, HealthReport)) is None:
        return rc_response(errno.EINVAL)
    if (node := cluster.nodes.get(report.node)) is None:
        return rc_response(Errno.ESLURM_INVALID_NODE_NAME)
    if report.problems is None:
        return _text_response(0, msgspec.json.encode(checks_for(node, context.config)).decode())
    if cluster.settings.quarantine is None:
        return _text_response(Errno.ESLURM_DISABLED, "quarantine is off, or not all controllers support it yet")
    command = decide_on_health(cluster, node, report.problems, context.now_s)
    return rc_response(0) if command is None else to_job_manager(command)


def _text_response(code: int, text: str) -> RpcResponse:
    return MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(code, text)

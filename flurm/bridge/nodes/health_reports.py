"""The controller's side of the built-in node health checks (`protocol.node_health`)."""

import msgspec

from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall, RpcResponse, to_job_manager
from flurm.bridge.replies import rc_response
from flurm.config import Config
from flurm.core.commands import AnyCommand
from flurm.core.nodes.health.evidence import decide_on_gpus, decide_on_health
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU, NO_INDEX
from flurm.core.records.nodes import Node
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import ReturnCodeText
from protocol.node_health import GPU_CHECK, HealthChecks, HealthReport


def are_checks_on(cluster: Cluster, config: Config) -> bool:
    """Return whether the nodes run any built-in checks."""
    return cluster.settings.quarantine is not None or config.gpu_health_check


def checks_for(node: Node, config: Config) -> HealthChecks:
    """Return the checks that a node must pass. Without quarantine, `gpu_health_check` selects the GPUs alone."""
    is_gpu_check_on = config.gpu_health_check or config.quarantine_check_gpus
    gpus = [device for device in node.devices if device.name == GPU and is_gpu_check_on]
    checks = HealthChecks(
        gpus=sum(device.count for device in gpus),
        timeout_s=config.quarantine_check_timeout,
        gpu_indexes=tuple(device.index for device in gpus if device.index != NO_INDEX),
        is_in_service=not node.is_out_of_service,
    )
    if config.gpu_health_check and not config.quarantine:
        return checks
    return msgspec.structs.replace(
        checks,
        mounts=config.quarantine_check_mounts,
        disks=config.quarantine_check_disks,
        min_free_mib=config.quarantine_min_free_space,
    )


def nodes_to_check(cluster: Cluster, interval_s: int, second: int) -> list[str]:
    """Return the flurmd nodes to check in one second, so that each round is spread over the interval."""
    nodes = map(cluster.nodes.__getitem__, cluster.node_order[second % interval_s :: interval_s])
    return [node.name for node in nodes if node.is_up and node.facts is not None and node.facts.supervises_runs]


def handle_report(report: HealthReport, context: Context) -> RpcResponse | ManagerCall:
    """Act on the result of a node's checks, or tell it which to run. A result that changes nothing is not logged."""
    cluster = context.cluster
    if (node := cluster.nodes.get(report.node)) is None:
        return rc_response(Errno.ESLURM_INVALID_NODE_NAME)
    if report.problems is None:
        return _text_response(0, msgspec.json.encode(checks_for(node, context.config)).decode())
    if not are_checks_on(cluster, context.config):
        return _text_response(Errno.ESLURM_DISABLED, "quarantine is off, or not all controllers support it yet")
    if not (report.was_in_service or node.is_out_of_service):  # The node was resumed while its checks ran.
        return rc_response(0)
    command = _decide(node, report.problems, context)
    return rc_response(0) if command is None else to_job_manager(command)


def _decide(node: Node, problems: tuple[str, ...], context: Context) -> AnyCommand | None:
    """Let the GPU health check decide first. With quarantine on, a node returns only if it has no problem at all."""
    cluster, prefix = context.cluster, f"{GPU_CHECK}: "
    gpu_problem = next((text.removeprefix(prefix) for text in problems if text.startswith(prefix)), None)
    has_quarantine = cluster.settings.quarantine is not None
    if context.config.gpu_health_check and (gpu_problem or not (problems and has_quarantine)):
        command = decide_on_gpus(cluster, node, gpu_problem, context.now_s)
        if command or not has_quarantine:
            return command
    return decide_on_health(cluster, node, problems, context.now_s)


def _text_response(code: int, text: str) -> RpcResponse:
    return MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(code, text)

"""The jobs of `flurm doctor --cluster`: the survey of each idle node, then the two-node steps and the GPU jobs."""

import os
import sys
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flurm.cli.cluster.doctor import gpu_jobs, two_node_steps
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.differences import ADD_USER_ADVICE, compare, group_nodes
from flurm.cli.cluster.doctor.findings import Finding, failure, note, ok, warning
from flurm.cli.cluster.doctor.job_runner import JobRunner, NotRunError
from flurm.cli.cluster.doctor.survey import Report, Survey, parse_values, plan_survey
from flurm.client.connection import client_from_config
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.client.formatting import user_name
from flurm.client.nodes import load_nodes
from flurm.config.records import Config
from flurm.util.terminal_text import sanitize_text
from protocol import messages as wire
from protocol.constants import NODE_STATE_BASE, MessageType, NodeState, PartitionFlag, PartitionState, ShowFlag
from protocol.constants import NodeStateFlag as Flag
from protocol.hostlist import expand, fold_sorted

MAX_NODES = 100
_OBSTACLES = (
    (Flag.POWERED_DOWN | Flag.POWERING_DOWN | Flag.POWERING_UP | Flag.POWER_DOWN, "in power saving"),
    (Flag.DRAIN | Flag.FAIL, "drained"),
    (Flag.NO_RESPOND | Flag.REBOOT_REQUESTED | Flag.REBOOT_ISSUED, "down"),
    (Flag.RES | Flag.MAINT, "reserved"),
    (Flag.COMPLETING, "busy"),
)


class ClusterOptions(NamedTuple):
    """The options of `flurm doctor --cluster`. Empty `nodes` selects all."""

    config_path: Path | None
    nodes: Sequence[str]
    directories: Sequence[Path]
    timeout_s: float


def check(context: DoctorContext, options: ClusterOptions) -> Iterator[tuple[str, Finding]]:
    """Run the jobs on the nodes that have room for them, and yield (area, finding)."""
    if context.controller is None or not context.is_served:
        yield "nodes", failure("no node was checked, because no controller serves this user", "fix the problems above")
        return
    try:
        controller = client_from_config(context.client_config)
        controller.failed_addresses |= context.controller.failed_addresses
        nodes = {node.name: node for node in load_nodes(controller, ShowFlag.ALL | ShowFlag.DETAIL) if node.name}
        request = wire.PartitionInfoRequest(show_flags=int(ShowFlag.ALL) if os.getuid() == 0 else 0)
        partitions = controller.fetch(
            wire.PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, request
        ).partition_array
        if unknown := [name for name in options.nodes if name not in nodes]:
            yield (
                "nodes",
                failure(f"the cluster has no node {fold_sorted(unknown)}", "run `flurm sinfo` to list the nodes"),
            )
            return
        selected = [nodes[name] for name in dict.fromkeys(options.nodes or nodes)]
        survey = plan_survey(options.directories)
        runner = JobRunner(controller, survey.name, options.config_path, options.timeout_s)
        with runner.running(["rmdir", *(f"{path}/{survey.marker}" for path in survey.directories)]):
            findings = list(_run_jobs(runner, survey, selected, partitions, context.client_config))
    except (RpcError, NotConfiguredError, OSError) as error:
        yield "nodes", failure(f"cannot check the nodes: {error}", "try again, as an operator or root if it was denied")
        return
    yield from (*findings, *(("nodes", problem) for problem in runner.problems))
    if len(versions := group_nodes((name, node.version) for name, node in nodes.items() if node.version)) > 1:
        listed = "; ".join(f"{sanitize_text(version)} on {names}" for version, names in versions.items())
        yield "versions", note(f"the nodes report different Slurm versions: {listed}", "upgrade the older node daemons")


def _run_jobs(
    runner: JobRunner,
    survey: Survey,
    nodes: Sequence[wire.NodeInfo],
    partitions: Sequence[wire.PartitionInfo],
    config: Config,
) -> Iterator[tuple[str, Finding]]:
    local = _report(runner, survey.command(sys.executable))
    if local.error:
        advice = "check this host's mounts and name service, or raise --timeout"
        yield "nodes", failure(f"cannot examine this host: {local.error}", advice)
        return
    targets, skipped = choose_nodes(nodes, partitions)
    results = dict(zip(targets, runner.map(partial(_survey_node, runner, survey), targets.items()), strict=True))
    reports = {name: result for name, result in results.items() if isinstance(result, Report)}
    skipped |= {name: result for name, result in results.items() if isinstance(result, str)}
    if lacking := runner.nodes_without_account():
        yield "users", warning(f"there is no user {user_name(os.getuid())} on {fold_sorted(lacking)}", ADD_USER_ADVICE)
        skipped = {name: reason for name, reason in skipped.items() if name not in lacking}
    yield from (("nodes", finding) for finding in _summarize(reports, skipped))
    if reports:
        yield from compare(survey, local, reports, config)
    working = {name: targets[name] for name, report in reports.items() if not report.error}
    if len(nodes) > 1:
        yield from (("steps", finding) for finding in two_node_steps.check(runner, working))
    targets, skipped = choose_nodes(list(filter(gpu_jobs.count_gpus, nodes)), partitions, may_share=True)
    skipped |= {name: "no job ran there" for name in targets if name in results and name not in working}
    yield from (("gpus", finding) for finding in gpu_jobs.check(runner, nodes, targets, skipped))


def choose_nodes(
    nodes: Sequence[wire.NodeInfo], partitions: Sequence[wire.PartitionInfo], *, may_share: bool = False
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the partition to use for each node that can be checked, and the reason for each other node.

    With `may_share`, a node that runs jobs can be checked if it has a free CPU.
    """
    refusing = PartitionFlag.REQ_RESV | (PartitionFlag.ROOT_ONLY if os.getuid() else PartitionFlag.NO_ROOT)
    usable = [item for item in partitions if item.state_up == PartitionState.UP and not item.flags & refusing]
    # The last one wins. The lowest tier cannot preempt a job that takes the node in the meantime.
    usable.sort(key=lambda item: (item.min_nodes <= 1, -item.priority_tier, item.flags & PartitionFlag.DEFAULT))
    partition_of = {name: item.name or "" for item in usable for name in expand(item.nodes)}
    targets: dict[str, str] = {}
    skipped: dict[str, str] = {}
    for node in nodes:
        name, state = node.name or "", node.node_state & NODE_STATE_BASE
        if obstacle := next((text for flags, text in _OBSTACLES if node.node_state & flags), None):
            skipped[name] = obstacle
        elif state != NodeState.IDLE and not (may_share and state == NodeState.MIXED):
            skipped[name] = "busy" if state in (NodeState.ALLOCATED, NodeState.MIXED) else "down"
        elif name not in partition_of:
            skipped[name] = "in no usable partition"
        elif len(targets) == MAX_NODES:
            skipped[name] = f"over the limit of {MAX_NODES} nodes per run"
        else:
            targets[name] = partition_of[name]
    return targets, skipped


def _summarize(reports: dict[str, Report], skipped: dict[str, str]) -> Iterator[Finding]:
    if checked := [name for name, report in reports.items() if not report.error]:
        yield ok(f"a job ran on {fold_sorted(checked)}")
    elif not reports:
        yield warning("no node was checked", "try again when a node is idle")
    for error, nodes in group_nodes((name, report.error) for name, report in reports.items() if report.error).items():
        yield failure(
            f"the job did not finish on {nodes}: {error}",
            "run `flurm doctor` there; check that your user exists there and that the node can connect to this host",
        )
    for reason, nodes in group_nodes(skipped.items()).items():
        yield note(f"not checked: {nodes} ({reason})", f"run `flurm doctor --cluster --nodes '{nodes}'` later")


def _survey_node(runner: JobRunner, survey: Survey, target: tuple[str, str]) -> Report | str:
    """Return the report of a node in a partition, or the reason why it was not checked."""
    try:
        with runner.allocation([target[0]], target[1]) as job_id:
            return _report(runner, runner.step_command(job_id, survey.command()))
    except NotRunError as error:
        return str(error)


def _report(runner: JobRunner, argv: list[str]) -> Report:
    started_s = time.time()
    output, error = runner.run(argv)
    values = parse_values(output)
    return Report(values, started_s, time.time(), "" if "done" in values else error or "its output is incomplete")

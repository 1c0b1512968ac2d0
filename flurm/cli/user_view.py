"""`flurm status`, `nodes list` and `plan` for users who cannot use the controller's control socket.

These views send the same RPCs as squeue, sinfo and scontrol. They therefore work on login nodes, and the controller
applies PrivateData and hides partitions exactly as it does for those commands.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.cli import job_commands
from flurm.client import forecasts, jobs, tolerance
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.formatting import user_name
from flurm.client.job_stream import stream_jobs
from flurm.client.job_targets import array_task_ids
from flurm.client.login_selection import selected_login
from flurm.client.nodes import load_nodes
from flurm.client.parallel_queries import start_query
from flurm.config.records import bracket_ipv6
from flurm.console import unavailable_nodes
from flurm.console.views import PlanRow, Use, describe_node, describe_plan, list_unknown
from flurm.core.records.gres import count_gpus, parse_node_gres
from flurm.core.records.nodes import OUT_OF_SERVICE
from protocol import messages as wire
from protocol import state_filters
from protocol.constants import (
    INFINITE,
    NO_VAL,
    NODE_STATE_BASE,
    JobState,
    MessageType,
    NodeState,
    NodeStateFlag,
    ShowFlag,
)
from protocol.data_sets import ListDamagedDisks, ListFullDisks, ListLeftovers
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.job_copies import CountSingleCopies


def print_view(
    config_path: Path | None,
    denied: click.ClickException,
    view: Callable[[ControllerClient], Any],
    to_text: Callable[[Any], str] | None,
) -> None:
    """Print what `view` fetches through Slurm RPCs, for a user without control socket access.

    The output is JSON if `to_text` is None. `denied`, the control socket's error, is raised if the cluster does not
    serve this user at all.
    """
    try:
        with job_commands.connect(config_path) as controller:
            result = view(controller)
    except click.ClickException as error:
        cause = error.__cause__
        if cause is None or selected_login() or (isinstance(cause, RpcError) and cause.is_transient):
            raise
        raise denied from error
    click.echo(to_text(result) if to_text else json.dumps(result, indent=2))


def fetch_status(controller: ControllerClient) -> dict[str, Any]:
    """Return the counts of visible nodes and jobs, and the unavailable nodes. Private nodes are left out."""
    get_nodes = start_query(controller, partial(_visible_nodes, controller))
    get_single = start_query(controller, partial(ask, controller.request, CountSingleCopies()))
    get_full = start_query(controller, partial(ask, controller.request, ListFullDisks()))
    get_damaged = start_query(controller, partial(ask, controller.request, ListDamagedDisks()))
    get_leftovers = start_query(controller, partial(ask, controller.request, ListLeftovers()))
    get_tolerance = start_query(controller, partial(tolerance.fetch, controller))
    counts: Counter[int] = Counter()
    for job in _visible_jobs(controller):
        counts[jobs.base_state(job)] += len(array_task_ids(job)) or 1
    result: dict[str, Any] = {
        "cluster": controller.config.cluster_name,
        "user_view": True,
        "controllers": _list_controllers(controller),
        "jobs": {"running": counts[JobState.RUNNING], "pending": counts[JobState.PENDING]},
    }
    if (nodes := get_nodes()) is not None:
        down = sum(map(_is_down, nodes))
        result["nodes"] = {"total": len(nodes), "up": len(nodes) - down, "down": down}
        result["unavailable_nodes"] = unavailable_nodes.summarize(map(_condition_of, nodes))
        with suppress(CommandError, RpcError):  # The controller is Slurm's.
            if (single := get_single()).jobs:
                result["single_copies"] = msgspec.to_builtins(single)
            if full := get_full():
                result["full_disks"] = full
            if damaged := get_damaged():
                result["damaged_disks"] = damaged
            if leftovers := get_leftovers():
                result["leftovers"] = leftovers
    if controller.config.host_role or len(result["controllers"]) > 1:
        result["tolerance"] = get_tolerance()
    elif controller.is_remote_login:
        get_tolerance()  # A warm process is not reused while a thread runs.
    return result


def _list_controllers(controller: ControllerClient) -> list[str]:
    if controller.is_remote_login:  # The controller in the login's URL may be long gone.
        return list(controller.gateway().endpoints)
    return [f"{bracket_ipv6(host)}:{port}" for host, port in controller.addresses]


def format_status(result: dict[str, Any]) -> str:
    """Format `flurm status` for an ordinary user: the controllers, the nodes and the job counts."""
    lines = [
        ("cluster", f"{result['cluster']} (responding)"),
        ("controllers", ", ".join(result["controllers"])),
        *([("failover", tolerance.describe(result["tolerance"]))] if result.get("tolerance") else []),
        ("nodes", unavailable_nodes.format_counts(result) if "nodes" in result else "hidden by PrivateData"),
        *unavailable_nodes.list_unavailable(result),
        ("jobs", "{running} running, {pending} pending".format(**result["jobs"])),
        (
            "note",
            "only nodes and jobs visible to you are counted; root on a controller host also sees controller health",
        ),
    ]
    return "\n".join(f"{label:11} {text}" for label, text in lines)


def fetch_node_rows(controller: ControllerClient) -> list[dict[str, Any]]:
    """Return the rows of `flurm nodes list` for the visible nodes, counting only visible jobs."""
    # Fetch jobs first, so that a user with no access at all does not get the PrivateData message.
    visible_jobs = _visible_jobs(controller, state_filters.ACTIVE)
    if (nodes := _visible_nodes(controller)) is None:
        raise click.ClickException("this cluster shows nodes only to operators (PrivateData=nodes)")
    active = (job for job in visible_jobs if not jobs.is_pending(job) and not jobs.is_finished(job))
    job_counts = Counter(name for job in active for name in expand(job.nodes))
    return [
        describe_node(
            node.name or "",
            node.node_state,
            gpus=Use(_count_gpus(node.gres_used), _count_gpus(node.gres)),
            cpus=Use(node.select_nodeinfo.alloc_cpus, node.cpus),
            memory_mib=Use(node.select_nodeinfo.alloc_memory, node.real_memory),
            jobs=job_counts[node.name or ""],
            reason=node.reason,
        )
        for node in nodes
    ]


def _count_gpus(gres: str | None) -> int | float:
    return count_gpus(parse_node_gres(gres))


def fetch_plan(controller: ControllerClient, days: int) -> dict[str, Any]:
    """Return the visible running jobs, reservations, and pending jobs for which the scheduler has a start time."""
    now_s = int(time.time())
    until_s, waiting, planned = now_s + days * 86400, Counter[str](), []
    for job in _visible_jobs(controller):
        if jobs.is_pending(job) and not 0 < job.start_time < until_s:
            waiting[jobs.reason_name(job.state_reason)] += 1
        elif jobs.base_state(job) <= JobState.SUSPENDED:
            planned.append(job)
    open_runs = forecasts.list_open_runs(planned)  # A job that starts later cannot delay one of these.
    rows = [_job_row(job, forecasts.has_unknown_start(job, open_runs)) for job in planned]
    request = MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()
    for item in controller.fetch(wire.ReservationInfoResponse, *request).reservation_array:
        if item.start_time < until_s and item.end_time > now_s:
            owners = ",".join(filter(None, (item.users, item.groups, item.accounts)))
            rows.append(PlanRow(item.start_time, item.end_time, "reserved", item.name, owners, item.node_list or ""))
    return describe_plan(rows, until_s, waiting) | {"user_view": True}


def _job_row(job: wire.JobInfo, is_start_unknown: bool) -> PlanRow:
    end: int | str = job.start_time + 60 * job.time_limit if jobs.is_pending(job) else job.end_time
    if jobs.base_state(job) == JobState.SUSPENDED:
        end = "suspended"
    elif job.time_limit in (INFINITE, NO_VAL):
        end = "none"
    unknown = list_unknown(is_start_unknown, isinstance(end, int) and forecasts.has_unknown_end(job))
    nodes = job.sched_nodes if jobs.is_pending(job) else job.nodes
    return PlanRow(job.start_time, end, jobs.format_job_id(job), job.name, user_name(job.user_id), nodes or "", unknown)


def _visible_jobs(controller: ControllerClient, state_flags: int = 0) -> Iterator[wire.JobInfo]:
    """Fetch the jobs that the controller lets this user see. It may ignore `state_flags`."""
    return stream_jobs(controller, MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(show_flags=state_flags))


def _visible_nodes(controller: ControllerClient) -> list[wire.NodeInfo] | None:
    """Return the nodes visible to this user, or None if PrivateData=nodes hides them."""
    try:
        return load_nodes(controller, flags=ShowFlag.DETAIL)
    except RpcError as error:
        if error.number != Errno.ESLURM_ACCESS_DENIED:
            raise
        return None


def _is_down(node: wire.NodeInfo) -> bool:
    """Return whether a node is DOWN, UNKNOWN, or not responding while it is not powering up."""
    is_unresponsive = node.node_state & NodeStateFlag.NO_RESPOND and not node.node_state & NodeStateFlag.POWERING_UP
    return bool(is_unresponsive) or node.node_state & NODE_STATE_BASE in (NodeState.DOWN, NodeState.UNKNOWN)


def _condition_of(node: wire.NodeInfo) -> unavailable_nodes.NodeCondition:
    is_drained = bool(node.node_state & OUT_OF_SERVICE)
    return unavailable_nodes.NodeCondition(node.name or "", is_drained, _is_down(node), node.reason, node.reason_time)

"""The controller's handlers of the requests in `protocol.pauses`."""

from collections.abc import Iterator, Set

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, to_job_manager
from flurm.core.commands import ContinueJob, DrainNodes, PauseJob
from flurm.core.effects import Rejected
from flurm.core.jobs import copies
from flurm.core.jobs.targets import parse_target
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.select.node_names import compress, known_nodes
from flurm.raft import placement
from flurm.util.terminal_text import pluralize
from protocol import pauses as wire

MAX_NAMED_DATA_SETS = 5


def pause_or_continue(request: wire.Pause | wire.Continue, context: Context) -> Action:
    """Return the command for a job, whose rule checks the caller."""
    if context.cluster.federation is not None:
        return Rejected(Refusal.NOT_SUPPORTED, "the jobs of a federation cannot be paused")
    if (target := parse_target(request.job)) is None:
        return Rejected(Refusal.INVALID_JOB_ID, "expected a job ID such as 12, 12_3 or 12_[3-5]")
    command = PauseJob if isinstance(request, wire.Pause) else ContinueJob
    return to_job_manager(command(context.uid, target, now_s=context.now_s))


def drain(request: wire.Drain, context: Context) -> Action:
    """Return the command that drains nodes. For a reboot, `flurm.controller.rpc.reboot_checks` then asks them."""
    cluster = context.cluster
    if not (names := known_nodes(cluster, request.nodes)):
        return Rejected(Refusal.INVALID_NODE_NAME, f"there is no node {request.nodes[:200]}; see `flurm nodes list`")
    if request.reboots and not request.is_forced and (outages := [*_describe_outages(set(names), context)]):
        lines = [f"while {compress(names)} reboots:", *(f"  {text}" for text in outages), "Add --force to accept that."]
        return Rejected(Refusal.DISABLED, "\n".join(lines))
    action = None if context.config.reboot_program else wire.SERVICE_REBOOT
    return to_job_manager(
        DrainNodes(
            context.uid, compress(names), request.reason, request.moves, request.reboots, request.is_forced,
            action if request.reboots else None, now_s=context.now_s,
        )
    )  # fmt: skip


def _describe_outages(names: set[str], context: Context) -> Iterator[str]:
    """Yield what is unavailable while these nodes are off, together with those that already await a reboot."""
    cluster = context.cluster
    off = names | set(cluster.rebooting)
    if _breaks_majority(names, off, context):
        yield "the cluster has no majority of controllers, so it accepts no commands and starts no jobs"
    if count := _count_unreachable_jobs(cluster, names, off):
        yield f"the files of {pluralize(count, 'job')} cannot be read, because no other machine has a current copy"
    versions = (each for each in cluster.data_versions.values() if each.number and not each.is_removed)
    lost = sorted(
        f"{each.owner}/{each.name}@{each.number}" for each in versions if _needs(cluster, each.holders, names, off)
    )
    if lost:
        more = f" and {len(lost) - MAX_NAMED_DATA_SETS} more" if lost[MAX_NAMED_DATA_SETS:] else ""
        yield f"these data sets cannot be read: {', '.join(lost[:MAX_NAMED_DATA_SETS])}{more}"


def _breaks_majority(names: Set[str], off: Set[str], context: Context) -> bool:
    voters, failed = {context.config.member_name}, set[str]()
    if (status := context.consensus) is not None:
        voters = {*status.configuration.voters, *status.configuration.outgoing}
        failed = set(placement.fault_tolerance(status, placement.Timeouts()).failed)
    if not voters & _machines_of(context.cluster, names, context):
        return False
    return 2 * len(voters - failed - _machines_of(context.cluster, off, context)) <= len(voters)


def _machines_of(cluster: Cluster, names: Set[str], context: Context) -> set[str]:
    """Return the names of the controllers that share a machine with one of the nodes."""
    nodes = [cluster.nodes[name] for name in names]
    labels = {label for node in nodes for label in (node.name, node.hostname, node.address) if label}
    # Joined machines may have the same host name, but a node there has the name of its controller.
    if cluster.directory is not None:
        return set(names)
    return set(names) | {each.name for each in context.config.all_controllers if labels & {each.name, each.host}}


def _count_unreachable_jobs(cluster: Cluster, names: Set[str], off: Set[str]) -> int:
    """Count the jobs whose files depend on the nodes, even once the copies that are under way are complete."""
    job_ids = set()
    for job in cluster.jobs.values():
        for item in job.directories:
            holder = "" if item.problem else item.holder
            if not (holder or item.problem) and item.node in names:
                holder = next((node.name for node in copies.find_holders(cluster, item.node, limit=1)), "")
            if not item.is_shared and _needs(cluster, (item.node, holder), names, off):
                job_ids.add(job.id)
    # Only the nodes still know the jobs that have been purged.
    return max(len(job_ids), sum(cluster.copy_counts[name].single for name in names if name in cluster.copy_counts))


def _needs(cluster: Cluster, places: tuple[str, ...], names: Set[str], off: Set[str]) -> bool:
    """Return whether something that is in these places can be read now, but not while the nodes are off."""
    up = {name for name in places if copies.is_up(cluster, name)}
    return bool(up & names) and up <= off

"""The rules for nodes whose disks have no room for a job.

Only a node knows where a user's directories are and what it has cached, so it checks for room when a run begins. If
there is none, the job goes back to the queue without using a retry, and a `Shortage` keeps it off that node. The node
then measures the disk periodically, until there is room.

A node whose spool is full can start no job at all. It is drained, as in Slurm. Without a slurm.conf, it resumes
when it reports room.
"""

from collections.abc import Iterator, Mapping

from flurm.core.commands import EndShortages, RecordFullDisk
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.storage import SPOOL_FULL_REASON, FullDisk, Shortage
from flurm.core.records.tables import put_job
from flurm.util.disk_space import MIN_FREE_BYTES

MAX_JOBS_PER_NODE = 16
"""If a node has turned away more jobs of a user, it gets none of them for `RETRY_S`."""
RETRY_S = 600
SPOOL_ROOM_BYTES = 64 << 20
"""The free space with which a node that was drained for its spool resumes."""
MIN_SPOOL_DRAIN_S = 30
"""This limits the failed launches on a spool that refuses writes although it reports free space."""


def record(cluster: Cluster, command: RecordFullDisk) -> Outcome:
    """Note a full disk for the history of a run, and requeue a job for which there was no room."""
    job, disk = cluster.jobs.get(command.job_id), command.disk
    is_active = job is not None and job.state in (JobState.RUNNING, JobState.SUSPENDED)
    if job is None or not is_active or job.restarts != command.run or disk.node not in job.node_names:
        return Outcome(cluster)
    job = job.with_(full_disk=disk)
    if disk.needed_bytes:
        cluster = _add_shortage(cluster, job, disk, command.now_s)
        # On another node than the first, the script has begun.
        if (disk.node == job.batch_host or job.can_requeue) and not (job.kill_requested_s or job.preempted_s):
            return lifecycle.requeue(cluster, job, command.now_s, delay=False, cause=RunCause.LAUNCH_FAILURE)
    return Outcome(put_job(cluster, job))


def _add_shortage(cluster: Cluster, job: Job, disk: FullDisk, now_s: int) -> Cluster:
    known, retry_s = cluster.shortages.get(job.spec.user_id, ()), now_s + RETRY_S
    is_hidden = disk.free_bytes >= disk.needed_bytes  # As with a quota.
    added = [Shortage(disk, job.spec.group_id, job.id, retry_s if is_hidden else 0)]
    if sum(other.disk.node == disk.node for other in known) >= MAX_JOBS_PER_NODE:
        added = [added[0].with_(job_id=0, until_s=retry_s)]
    elif disk.free_bytes < MIN_FREE_BYTES:
        added.append(Shortage(disk.with_(needed_bytes=MIN_FREE_BYTES), job.spec.group_id))
    replaced = {(disk.node, each.job_id) for each in added}
    kept = (other for other in known if (other.disk.node, other.job_id) not in replaced)
    return cluster.with_(shortages=cluster.shortages.set(job.spec.user_id, (*kept, *added)))


def shortages_of(cluster: Cluster, job: Job) -> list[Shortage]:
    """Return the shortages that keep a job off their nodes."""
    known = cluster.shortages.get(job.spec.user_id, ()) if job.spec.code else ()
    return [each for each in known if each.job_id in (0, job.id) and each.disk.node in cluster.nodes]


def shortages_on(cluster: Cluster, node: str) -> Iterator[tuple[int, Shortage]]:
    """Yield the shortages of a node, each with its user."""
    return ((uid, each) for uid, known in cluster.shortages.items() for each in known if each.disk.node == node)


def full_nodes(cluster: Cluster) -> list[str]:
    """Return the nodes that take none of some user's jobs with a directory, as opposed to only a large one."""
    names = {each.disk.node for known in cluster.shortages.values() for each in known if not each.job_id}
    return sorted(name for name in names if name in cluster.nodes)


def keeps_earlier_reason(cluster: Cluster, name: str, reason: str | None) -> bool:
    """Return whether a drain for a full spool is ignored, because its end would also undo an earlier drain."""
    node = cluster.nodes.get(name)
    return reason == SPOOL_FULL_REASON and cluster.settings.has_lab_defaults and bool(node and node.is_out_of_service)


def has_spool_recovered(cluster: Cluster, node: Node, free_bytes: int, now_s: int) -> bool:
    """Return whether a node is drained only because of a full spool that has room again."""
    is_drained = node.reason == SPOOL_FULL_REASON and bool(node.flags & NodeFlag.DRAIN)
    is_due = cluster.settings.has_lab_defaults and now_s >= node.reason_s + MIN_SPOOL_DRAIN_S
    return is_drained and is_due and free_bytes >= SPOOL_ROOM_BYTES


def find_ended(
    cluster: Cluster, node: str, free_bytes: Mapping[tuple[int, str], int], now_s: int
) -> Iterator[tuple[int, Shortage]]:
    """Yield the shortages that no longer apply, given a node's free space by user and path."""
    for uid, known in cluster.shortages.items():
        for shortage in known:
            disk, job = shortage.disk, cluster.jobs.get(shortage.job_id)
            free = free_bytes.get((uid, disk.path), 0) if disk.node == node else 0
            has_room = free >= disk.needed_bytes + (disk.free_bytes if disk.free_bytes >= disk.needed_bytes else 0)
            is_unused = shortage.job_id and (job is None or job.state.is_finished)
            if has_room or is_unused or 0 < shortage.until_s <= now_s or disk.node not in cluster.nodes:
                yield uid, shortage


def end_shortages(cluster: Cluster, command: EndShortages) -> Outcome:
    """Let jobs use the nodes of these shortages again."""
    table = cluster.shortages
    for uid, ended in command.shortages:
        if ended in table.get(uid, ()):
            remaining = tuple(other for other in table[uid] if other != ended)
            table = table.set(uid, remaining) if remaining else table.delete(uid)
    return Outcome(cluster.with_(shortages=table), effects=(ScheduleSoon(),))

"""The rule that a job without a snapshot runs only on the nodes that have its working directory.

The leader decides at submission whether the rule applies (`flurm.bridge.jobs.work_directories`), and asks the nodes
then and while the job waits (`flurm.controller.directory_checks`). Only the result is in the job's spec, so jobs from
thousands of directories are still scheduled as one group.
"""

from collections.abc import Iterable

from flurm.core.commands import RecordDirectoryNodes
from flurm.core.effects import ScheduleSoon
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.interning import intern_spec
from flurm.core.records.jobs import JobSpec
from flurm.core.records.tables import put_job
from flurm.core.records.work_directories import DirectoryNodes
from flurm.core.select.node_names import compress, existing_node_mask


def holders_mask(cluster: Cluster, found: DirectoryNodes) -> int:
    """Return the mask of the nodes that are known to have a directory now."""
    mask = cluster.mask_of([name for name in found.own if name in cluster.nodes])
    for node in cluster.nodes_in(existing_node_mask(cluster, found.shared)) if found.shared else ():
        if node.facts is None or node.facts.daemon_start_s <= found.newest_daemon_s:
            mask |= 1 << node.index
    return mask


def with_shared_nodes(cluster: Cluster, found: DirectoryNodes, names: Iterable[str]) -> DirectoryNodes:
    """Return the record of a directory that these nodes have, besides those on the submitting host."""
    nodes = [cluster.nodes[name] for name in sorted({*names} - {*found.own}) if name in cluster.nodes]
    newest_s = max((node.facts.daemon_start_s for node in nodes if node.facts), default=0)
    return DirectoryNodes(found.own, compress([node.name for node in nodes]) if nodes else "", newest_s)


def record(cluster: Cluster, command: RecordDirectoryNodes) -> Outcome:
    """Give pending jobs the result of a check. A job that may run anywhere by now stays as it is."""
    specs: dict[JobSpec, JobSpec] = {}
    for job_id in filter(cluster.pending.__contains__, command.job_ids):
        job = cluster.jobs[job_id]
        if job.spec.directory_nodes in (None, command.nodes):
            continue
        if job.spec not in specs:
            specs[job.spec] = intern_spec(job.spec.with_(directory_nodes=command.nodes))
        script = job.script if command.nodes else job.script.with_(origin=None)
        cluster = put_job(cluster, job.with_(spec=specs[job.spec], script=script, revision=job.revision + 1))
    return Outcome(cluster, effects=(ScheduleSoon(),) if specs else ())

"""The options that a job's nodes must enforce during its current run."""

from flurm.bridge.sanitize import restore_text
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.node.launch.plan_types import RunOptions


def run_options_of(job: Job, cluster: Cluster, now_s: int) -> RunOptions:
    """Return the options for a job's launch credentials, or none if a node's daemon would not understand them."""
    requested = job.spec.fault_tolerance
    options: RunOptions = {}
    if requested.fence:
        options["fence"] = True
    if requested.stall_timeout_s:
        options["stall_timeout_s"] = requested.stall_timeout_s
        if requested.heartbeat_file:
            options["heartbeat_file"] = restore_text(requested.heartbeat_file)
    if not options or not is_supervised(job, cluster):
        return {}
    options["number"] = job.restarts
    return options


def is_supervised(job: Job, cluster: Cluster) -> bool:
    """Return whether the daemons on all of a job's nodes understand run options."""
    nodes = map(cluster.nodes.get, job.node_names)
    return all(node and node.facts and node.facts.supervises_runs for node in nodes)

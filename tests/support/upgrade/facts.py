"""The user-visible cluster state, in a form that both the first release and the current code produce.

It omits the wording of reasons and the time at which dependencies are checked. The current code checks them after every
command, so a job with a failed dependency can end up to a second earlier. This shows in about one of 1,500 random
walks.
"""

JOB_FIELDS = [
    "state", "flags", "priority", "hold", "partition", "node_names", "restarts", "exit_status", "time_limit_min",
    "completing", "launch",
]  # fmt: skip
REQUEST_FIELDS = [
    "min_nodes", "max_nodes", "num_tasks", "min_cpus", "cpus_per_task", "features", "partitions", "time_limit_min",
    "begin_s", "deadline_s", "nice", "required_nodes", "excluded_nodes", "memory_per_cpu_mib", "memory_per_node_mib",
    "name", "comment", "licenses", "exclusive", "requeue", "account", "work_dir", "std_out", "tres_per_node", "prefer",
]  # fmt: skip
ARRAY_FIELDS = ["job_id", "task_id", "waiting", "max_running"]
NODE_FIELDS = ["index", "state", "flags", "used_cores", "jobs", "features", "weight", "cpus", "lost", "comment"]
PARTITION_FIELDS = ["state", "node_mask", "max_time_min", "is_default", "default_time_min", "max_nodes"]


def facts(cluster) -> dict[str, str]:
    """Flatten the user-visible state of a cluster into a mapping from labels to strings."""
    values = {"next id": cluster.next_job_id, "triggers": sorted(cluster.triggers), "closed": cluster.closed}
    for job in cluster.jobs.values():
        requested = {
            name: getattr(job.spec if hasattr(job.spec, name) else job.script, name) for name in REQUEST_FIELDS
        }
        values |= _labelled_fields(f"job {job.id}", job, JOB_FIELDS) | {
            f"job {job.id} asks {name}": requested[name] for name in requested
        }
        values |= _labelled_fields(f"job {job.id} array", job.array, ARRAY_FIELDS) if job.array else {}
        values |= _labelled_fields(f"job {job.id}", job, ["end_s"]) if job.state.name != "PENDING" else {}
    for node in cluster.nodes.values():
        values |= _labelled_fields(node.name, node, NODE_FIELDS) | {
            f"{node.name} reason": (node.reason or "").partition(" (")[0]
        }
    for partition in cluster.partitions.values():
        values |= _labelled_fields(partition.name, partition, PARTITION_FIELDS)
    return {name: str(getattr(value, "name", value)) for name, value in values.items()}


def _labelled_fields(prefix, record, names):
    return {f"{prefix} {name}": getattr(record, name) for name in names}

"""What users and administrators rely on in a cluster's state, in one form for the first release and for today's.

Left out are the words of reasons, and when a dependency is looked at: today that is after each command. So a job that
is to end with a failed one does so up to a second sooner, which shows in one of 1,500 lives.
"""

JOB = [
    "state", "flags", "priority", "hold", "partition", "node_names", "restarts", "exit_status", "time_limit_min",
    "completing", "launch",
]  # fmt: skip
ASKED = [
    "min_nodes", "max_nodes", "num_tasks", "min_cpus", "cpus_per_task", "features", "partitions", "time_limit_min",
    "begin_s", "deadline_s", "nice", "required_nodes", "excluded_nodes", "memory_per_cpu_mib", "memory_per_node_mib",
    "name", "comment", "licenses", "exclusive", "requeue", "account", "work_dir", "std_out", "tres_per_node", "prefer",
]  # fmt: skip
ARRAY = ["job_id", "task_id", "waiting", "max_running"]
NODE = ["index", "state", "flags", "used_cores", "jobs", "features", "weight", "cpus", "lost", "comment"]
PARTITION = ["state", "node_mask", "max_time_min", "is_default", "default_time_min", "max_nodes"]


def facts(cluster) -> dict[str, str]:
    found = {"next id": cluster.next_job_id, "triggers": sorted(cluster.triggers), "closed": cluster.closed}
    for job in cluster.jobs.values():
        asked = {name: getattr(job.spec if hasattr(job.spec, name) else job.script, name) for name in ASKED}
        found |= _of(f"job {job.id}", job, JOB) | {f"job {job.id} asks {name}": asked[name] for name in asked}
        found |= _of(f"job {job.id} array", job.array, ARRAY) if job.array else {}
        found |= _of(f"job {job.id}", job, ["end_s"]) if job.state.name != "PENDING" else {}
    for node in cluster.nodes.values():
        found |= _of(node.name, node, NODE) | {f"{node.name} reason": (node.reason or "").partition(" (")[0]}
    for partition in cluster.partitions.values():
        found |= _of(partition.name, partition, PARTITION)
    return {name: str(getattr(value, "name", value)) for name, value in found.items()}


def _of(whose, record, names):
    return {f"{whose} {name}": getattr(record, name) for name in names}

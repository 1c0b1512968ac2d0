"""The options that a job's nodes must enforce during its current run."""

import posixpath
from collections.abc import Sequence

from flurm.config.addresses import is_loopback
from flurm.core.jobs import pauses
from flurm.core.jobs.master_ports import master_port
from flurm.core.jobs.overdue import expiry_s, nodes_enforce_time_limit
from flurm.core.policy import preempt_rules, quotas
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.gres import GPU, SHARED_GRES
from flurm.core.records.jobs import CodeSnapshot, Job
from flurm.core.records.registry import GPU_USAGE_TRES
from flurm.core.records.storage import JobInput
from flurm.slurm.launch.sections import CodeSection, InputSection, RendezvousSection, RunOptions
from flurm.slurm.sanitize import restore_text
from protocol.constants import OpenMode
from protocol.hostlist import fold


def run_options_of(job: Job, cluster: Cluster, now_s: int, srun_nodes: Sequence[str] = ()) -> RunOptions:
    """Return the options for a job's launch credentials, or none if a node's daemon would not understand them.

    `srun_nodes` are the nodes of the step, in its order, if srun launches it.
    """
    requested = job.spec.fault_tolerance
    options: RunOptions = {}
    if lease := cluster.leases.get(job.id):
        options["lease"] = lease.id
    if requested.stall_timeout_s:
        options["stall_timeout_s"] = requested.stall_timeout_s
        if requested.heartbeat_file:
            options["heartbeat_file"] = restore_text(requested.heartbeat_file)
    if nodes_enforce_time_limit(cluster, job) and (left_s := time_left_s(job, cluster, now_s)) is not None:
        options["time_left_s"] = left_s
    if quotas.is_preemptible(cluster, job.spec):
        options["grace_s"] = preempt_rules.grace_s(cluster, job)
    elif job.can_requeue and cluster.settings.has_lab_defaults:  # It may be paused.
        options["grace_s"] = pauses.grace_s(cluster)
    if job.spec.code is not None and job.script.job_dir:
        options["code"] = {"digest": job.spec.code.digest, "directory": restore_text(job.script.job_dir)}
        if job.spec.code.venv:
            _add_venv(options["code"], job.spec.code)
            options["code"]["work_dir"] = restore_text(job.script.work_dir or job.script.job_dir)
        if cluster.settings.has_lab_defaults and not job.spec.code.is_on_shared_storage:
            options["code"]["nodes"] = fold(job.node_names)
        if cluster.settings.has_lab_defaults:
            options["waits_for_room"] = True
        if job.spec.inputs:
            options["input_dir"] = restore_text(job.script.work_dir or "")
            options["inputs"] = [_describe_input(item, job) for item in job.spec.inputs]
    if job.spec.image_options is not None:
        options["image"] = restore_text(job.spec.image_options)
    if job.runs or awaits_output_start(job, cluster):
        options["reports_output"] = True
    if _has_gpus(job) and (tres_ids := gpu_usage_tres(cluster)):
        options["gpu_tres"] = tres_ids
    if cluster.settings.has_lab_defaults and (rendezvous := _describe_rendezvous(job, cluster, srun_nodes)):
        options["rendezvous"] = rendezvous
    if not options or not (lease or is_supervised(job, cluster)):  # No step of a fenced run may lack its lease.
        return {}
    options["number"] = job.restarts
    return options


def _describe_rendezvous(job: Job, cluster: Cluster, srun_nodes: Sequence[str]) -> RendezvousSection | None:
    leader = cluster.components_of(job)[0]
    if leader.allocation is None or not leader.allocation.shares:
        return None
    first_node = cluster.node_order[leader.allocation.shares[0].node]
    section: RendezvousSection = {"address": _address_in_job(first_node, job, cluster), "port": master_port(leader)}
    if len(srun_nodes) > 1 and not job.het_components:  # A heterogeneous step may have more nodes than these.
        section["step_address"], section["step_nodes"] = _address_in_job(srun_nodes[0], job, cluster), len(srun_nodes)
    return section


def _address_in_job(name: str, job: Job, cluster: Cluster) -> str:
    """Return the address at which a job's nodes reach a node. A controller may reach its own over loopback."""
    node = cluster.nodes[name]
    others = filter(None, map(cluster.nodes.get, job.node_names))
    if is_loopback(node.address) and not all(is_loopback(other.address) for other in others):
        return node.hostname or name
    return node.address or node.hostname or name


def _add_venv(section: CodeSection, code: CodeSnapshot) -> None:
    section["venv"] = restore_text(code.venv or "")
    if code.venv_arguments:
        section["venv_arguments"] = list(code.venv_arguments)
    if code.venv_resolution is not None:
        section["venv_resolution"] = code.venv_resolution


def _describe_input(item: JobInput, job: Job) -> InputSection:
    section: InputSection = {"path": item.path, "source": item.source, "data_id": item.data_id}
    if item.source_path:
        section["source_path"] = item.source_path
    if not item.needs_success:
        section["needs_success"] = False
    if item.is_pinned:
        section["pin"] = {
            "job_id": job.array.job_id if job.array else job.id,
            "token": (job.script.job_dir or "").rpartition("-")[2],
            "first_node": "" if job.array or job.restarts else job.node_names[0],
        }
    if item.first_job_id:
        section["path"] = posixpath.relpath(job.script.job_dir or "/", job.script.work_dir or "/")
        section["source"] += f"_{job.array.task_id}" if job.array else ""
        section["continuing_nodes"] = fold(job.node_names)
    return section


def awaits_output_start(job: Job, cluster: Cluster) -> bool:
    """Return whether a job's first run appends to its output files, and its node is yet to report their sizes."""
    is_unknown = job.spec.open_mode == OpenMode.APPEND and not job.restarts and job.output_start is None
    return is_unknown and job.is_batch and is_supervised(job, cluster)


def is_supervised(job: Job, cluster: Cluster) -> bool:
    """Return whether the daemons on all of a job's nodes understand run options."""
    nodes = map(cluster.nodes.get, job.node_names)
    return all(node and node.facts and node.facts.supervises_runs for node in nodes)


def time_left_s(job: Job, cluster: Cluster, now_s: int) -> int | None:
    """Return for how much longer a started job may run, including OverTimeLimit, or None if there is no limit."""
    if (limit_s := expiry_s(cluster, job)) is None:
        return None
    return max(0, limit_s - (job.suspension.since_s if job.state is JobState.SUSPENDED else now_s))


def gpu_usage_tres(cluster: Cluster) -> list[int]:
    """Return the IDs of gres/gpumem and gres/gpuutil, or an empty list unless the cluster tracks both."""
    rows = cluster.registry.tres
    ids = [rows[name].id for name in GPU_USAGE_TRES if name in cluster.accounting.tracked and name in rows]
    return ids if len(ids) == len(GPU_USAGE_TRES) else []


def _has_gpus(job: Job) -> bool:
    return job.allocation is not None and any(grant.name in (GPU, *SHARED_GRES) for grant in job.allocation.gres)

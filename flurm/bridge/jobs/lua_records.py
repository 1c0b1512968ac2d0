"""Jobs, partitions and reservations for job_submit.lua, with the names and units of slurmctld 26.05.

They are based on the info records of `flurm.bridge.jobs.job_submit_fields`. This module adds the fields that are
specific to Lua.
"""

from typing import Any

from flurm.bridge.context import Context
from flurm.bridge.info.requested import requested_cpus, requested_memory_mib
from flurm.bridge.jobs.job_submit_fields import job_fields, memory_fields, partitions_for
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.reservations import flags_to_wire
from flurm.core.policy import tres
from flurm.core.policy.effective_limits import find_qos
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import Reservation
from flurm.core.select.node_names import compress
from flurm.slurm import tres as amounts
from protocol.constants import NICE_OFFSET, NO_VAL
from protocol.credential import format_sluid
from protocol.versions import NEWEST

Fields = dict[str, Any]
_JOB_ALIASES = {
    "gres": "tres_per_node", "gres_req": "tres_req_str", "gres_used": "gres_total",
    "tres_fmt_req_str": "tres_req_str", "tres_fmt_alloc_str": "tres_alloc_str",
    "curr_dependency": "dependency", "orig_dependency": "dependency", "reservation": "resv_name",
    "pack_job_id": "het_job_id", "pack_job_id_set": "het_job_id_set", "pack_job_offset": "het_job_offset",
}  # fmt: skip
_PARTITION_ALIASES = {"max_nodes_orig": "max_nodes", "min_nodes_orig": "min_nodes", "max_oversubscribe": "max_share"}
"""Additional Lua names for fields of the info records."""


def job_rec(context: Context, job: Job) -> Fields:
    """Return the fields of job_submit.lua's `job_rec` for an existing job, except its script."""
    info, is_allocated = job_fields(context, job), job.allocation is not None
    pending_tasks = job.array.waiting.bit_count() if job.array is not None and job.array.task_id is None else None
    sluid = format_sluid(sluid_of(job, NEWEST))
    lua_fields = {
        "argc": len(job.script.argv),
        "argv": dict(enumerate(job.script.argv, 1)),
        "array_task_cnt": pending_tasks,
        "direct_set_prio": int(job.has_fixed_priority),
        "max_cpus": info["max_cpus"] or NO_VAL,
        "min_cpus": requested_cpus(job),
        "min_nodes": job.spec.min_nodes,
        "original_sluid": sluid,
        "resizing": 0,
        "site_factor": info["site_factor"] - NICE_OFFSET,
        "sluid": sluid,
        "spank_job_env": list(job.spec.spank_environment) or None,
        "spank_job_env_size": len(job.spec.spank_environment),
        "total_cpus": info["num_cpus"] * is_allocated,
        "total_nodes": info["num_nodes"] * is_allocated,
    }
    aliases = {name: info.get(source) for name, source in _JOB_ALIASES.items()}
    return (
        info
        | aliases
        | lua_fields
        | _switch_fields(job)
        | memory_fields("min", info["pn_min_memory"])
        | _tres_id_strings(context.cluster, job)
    )


def _switch_fields(job: Job) -> Fields:
    """Return when a job began to wait for its --switches, and whether it started while that limit applied."""
    if not job.spec.req_switch:
        return {"best_switch": 1, "wait4switch_start": 0}
    since_s = max(job.eligible_s, job.submit_s)
    is_met = job.allocation is not None and job.start_s < since_s + job.spec.wait_for_switch_s
    return {"best_switch": int(is_met), "wait4switch_start": since_s}


def _tres_id_strings(cluster: Cluster, job: Job) -> Fields:
    """Return the job's requested and allocated TRES as strings with numeric TRES IDs."""
    size = requested_cpus(job), requested_memory_mib(cluster, job, {})
    allocated = (
        tres.allocated_tres(cluster, job.spec, job.partition, job.allocation) if job.allocation is not None else {}
    )
    by_field = {
        "tres_req_str": tres.requested_tres(cluster, job.spec, job.partition, size),
        "tres_alloc_str": allocated,
    }
    return {
        name: amounts.format_amounts({k: v for k, v in counts.items() if k > 0 and v})
        for name, counts in by_field.items()
    }


def read_job_script(context: Context, job: Job) -> bytes | None:
    """Read a job's batch script from storage. Return None if it has none."""
    return None if job.script.digest is None else context.read_blob(job.script.digest)


def part_list(context: Context, user_id: int) -> dict[str, Fields]:
    """Return job_submit.lua's `part_list`: the fields of each partition that the user may use."""
    return {
        name: info
        | {alias: info[source] for alias, source in _PARTITION_ALIASES.items()}
        | memory_fields("def", info["def_mem_per_cpu"])
        | memory_fields("max", info["max_mem_per_cpu"])
        for name, info in partitions_for(context, user_id).items()
    }


def reservations(context: Context) -> dict[str, Fields]:
    """Return the fields of all reservations as job_submit.lua sees them, by reservation name."""
    return {name: _reservation_fields(resv.as_of(context.now_s)) for name, resv in context.cluster.reservations.items()}


def _reservation_fields(resv: Reservation) -> Fields:
    """Return a reservation's fields with the names and units that job_submit.lua expects."""
    return {name: ",".join(getattr(resv, name)) or None for name in ("accounts", "groups", "users")} | {
        "comment": resv.comment,
        "duration": (resv.end_s - resv.start_s) // 60,
        "end_time": resv.end_s,
        "features": resv.features,
        "flags": flags_to_wire(resv),
        "flags_set_node": resv.has_begun and resv.has_flag("MAINT"),
        "full_nodes": not resv.cores,
        "licenses": resv.licenses,
        "node_cnt": len(resv.nodes),
        "node_list": compress(resv.nodes) or None,
        "partition": resv.partition,
        "start_time": resv.start_s,
    }


def qos_priority(context: Context, name: str) -> int | None:
    """Return the priority of a QOS, or None if it does not exist."""
    qos = find_qos(context.cluster, name)
    priority = qos and qos.limits.get("priority", 0)
    return priority if isinstance(priority, int) else None

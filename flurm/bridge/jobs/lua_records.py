"""Jobs, partitions and reservations as job_submit.lua reads them: by the names and in the units of slurmctld 24.11.

They begin as the records that clients are shown (`flurm.bridge.jobs.hooks`); here is what Lua has beside or instead.
"""

from __future__ import annotations

from typing import Any

from flurm.accounting import tres as amounts
from flurm.bridge.context import Context
from flurm.bridge.jobs.hooks import job_fields, memory_fields, partitions_for
from flurm.bridge.reservations import flag_bits
from flurm.bridge.shown.requested import requested_cpus, requested_memory_mib
from flurm.core.places.names import compress
from flurm.core.policy import tres
from flurm.core.policy.terms import qos_named
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import Reservation
from protocol.constants import NICE_OFFSET, NO_VAL

__all__ = ["job_rec", "part_list", "qos_priority", "reservations", "script_of"]

Fields = dict[str, Any]
_OF_JOBS = {
    "gres": "tres_per_node", "gres_req": "tres_req_str", "gres_used": "gres_total",
    "tres_fmt_req_str": "tres_req_str", "tres_fmt_alloc_str": "tres_alloc_str",
    "curr_dependency": "dependency", "orig_dependency": "dependency", "reservation": "resv_name",
    "pack_job_id": "het_job_id", "pack_job_id_set": "het_job_id_set", "pack_job_offset": "het_job_offset",
}  # fmt: skip
_OF_PARTITIONS = {"max_nodes_orig": "max_nodes", "min_nodes_orig": "min_nodes", "max_oversubscribe": "max_share"}
"""Further names for what clients are shown."""


def job_rec(context: Context, job: Job) -> Fields:
    """An existing job, but for its script."""
    shown, held = job_fields(context, job), job.allocation is not None
    waiting = job.array.waiting.bit_count() if job.array is not None and job.array.task_id is None else None
    own = {
        "argc": len(job.script.argv),
        "argv": dict(enumerate(job.script.argv, 1)),
        "array_task_cnt": waiting,
        "direct_set_prio": int(job.has_fixed_priority),
        "max_cpus": shown["max_cpus"] or NO_VAL,
        "min_cpus": requested_cpus(job),
        "min_nodes": job.spec.min_nodes,
        "resizing": 0,
        "site_factor": shown["site_factor"] - NICE_OFFSET,
        "spank_job_env": list(job.spec.spank_environment) or None,
        "spank_job_env_size": len(job.spec.spank_environment),
        "total_cpus": shown["num_cpus"] * held,
        "total_nodes": shown["num_nodes"] * held,
    }
    others = {name: shown.get(known) for name, known in _OF_JOBS.items()}
    return shown | others | own | memory_fields("min", shown["pn_min_memory"]) | _by_id(context.cluster, job)


def _by_id(cluster: Cluster, job: Job) -> Fields:
    size = requested_cpus(job), requested_memory_mib(cluster, job, {})
    held = tres.given(cluster, job.spec, job.partition, job.allocation) if job.allocation is not None else {}
    both = {"tres_req_str": tres.asked_for(cluster, job.spec, job.partition, size), "tres_alloc_str": held}
    return {name: amounts.text({k: v for k, v in each.items() if k > 0 and v}) for name, each in both.items()}


def script_of(context: Context, job: Job) -> bytes | None:
    """The batch script, which has to be read from the disk."""
    return None if job.script.digest is None else context.read_blob(job.script.digest)


def part_list(context: Context, user_id: int) -> dict[str, Fields]:
    """The partitions that a user may use."""
    return {
        name: shown
        | {other: shown[known] for other, known in _OF_PARTITIONS.items()}
        | memory_fields("def", shown["def_mem_per_cpu"])
        | memory_fields("max", shown["max_mem_per_cpu"])
        for name, shown in partitions_for(context, user_id).items()
    }


def reservations(context: Context) -> dict[str, Fields]:
    """All of them, by name."""
    return {name: _reservation(each.at(context.now_s)) for name, each in context.cluster.reservations.items()}


def _reservation(known: Reservation) -> Fields:
    return {name: ",".join(getattr(known, name)) or None for name in ("accounts", "groups", "users")} | {
        "comment": known.comment,
        "duration": (known.end_s - known.start_s) // 60,
        "end_time": known.end_s,
        "features": known.features,
        "flags": flag_bits(known),
        "flags_set_node": known.has_begun and known.has("MAINT"),
        "full_nodes": not known.cores,
        "licenses": known.licenses,
        "node_cnt": len(known.nodes),
        "node_list": compress(known.nodes) or None,
        "partition": known.partition,
        "start_time": known.start_s,
    }


def qos_priority(context: Context, name: str) -> int | None:
    """None where there is no such QOS."""
    found = qos_named(context.cluster, name)
    priority = found and found.limits.get("priority", 0)
    return priority if isinstance(priority, int) else None

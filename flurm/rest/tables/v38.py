"""Jobs and nodes in the v0.0.38 format, which squeue and sinfo 22.05 print for `--json`.

The REST API does not serve this version. Values come from the rows of the later versions; this module lists only the
keys and the differences. Numbers are written bare, not as {set, infinite, number} objects.
"""

from collections.abc import Callable, Iterator
from typing import Any

from flurm.rest import versions
from flurm.rest.codecs import BOOL, TEXT, TEXTS, ValueCodec
from flurm.rest.record_codec import RecordCodec, Row, enum_flags
from flurm.rest.tables import jobs, nodes
from flurm.rest.tables.common import REASON
from flurm.slurm import name_service, state_names
from flurm.slurm.cores import iter_job_nodes
from protocol.constants import (
    INFINITE,
    INFINITE16,
    MEM_PER_CPU,
    NICE_OFFSET,
    NO_VAL,
    NO_VAL16,
    NO_VAL64,
    JobFlag,
    SelectFlag,
)
from protocol.messages import JobInfo

VERSION = 38
_SENTINELS = {NO_VAL, NO_VAL16, INFINITE, INFINITE16, NO_VAL64}
_SHARED = {0: "none", 1: "shared", 2: "user", 3: "mcs", NO_VAL16: None}
_FLAGS = (*enum_flags(JobFlag,
    """KILL_INV_DEP NO_KILL_INV_DEP HAS_STATE_DIR BACKFILL_TEST GRES_ENFORCE_BIND TEST_NOW_ONLY
    SPREAD_JOB USE_MIN_NODES JOB_KILL_HURRY:KILL_HURRY TRES_STR_CALC SIB_JOB_FLUSH HET_JOB_FLAG JOB_CPUS_SET:CPUS_SET
    TOP_PRIO_TMP JOB_ACCRUE_OVER:ACCRUE_OVER GRES_DISABLE_BIND JOB_WAS_RUNNING:WAS_RUNNING JOB_MEM_SET:MEM_SET CRON_JOB
    JOB_RESIZED:RESIZED"""),)  # fmt: skip


def _none_if_sentinel(number: int) -> int | None:
    """Return None for Slurm's NO_VAL (16, 32 or 64 bits) and INFINITE (16 or 32), or else the number."""
    return None if number in _SENTINELS else number


_RAW = ValueCodec({})
_NULLABLE = ValueCodec({}, lambda number, _: _none_if_sentinel(number))


def _derive_rows(base: RecordCodec, keys: str, **overrides: Callable[[Any], Any]) -> Iterator[Row]:
    """Define the v0.0.38 JSON fields for the space-separated `keys` from the later versions' `base`.

    `overrides` gives functions that compute a key's value instead. `key:later_key` marks a key that was later renamed.
    A trailing `?` writes null for an unset or infinite number.
    """
    base_rows = {row.key: row for row in base.rows_in(versions.OLDEST)}
    for entry in keys.split():
        key, _, renamed = entry.rstrip("?").partition(":")
        row = Row(key, _RAW, overrides[key]) if key in overrides else base_rows[renamed or key]
        codec = _NULLABLE if entry.endswith("?") else row.codec if row.codec in (TEXT, TEXTS, BOOL, REASON) else _RAW
        yield Row(key, codec, row.source or row.key, since=VERSION)


def _job_resources(job: JobInfo) -> dict[str, Any]:
    """Return the job's allocated resources in the v0.0.38 format, or {} if it has none."""
    if (resources := job.job_resrcs).nhosts in (0, NO_VAL):
        return {}
    return {
        "nodes": resources.nodes or "",
        "allocated_cores" if resources.cr_type & SelectFlag.CORE else "allocated_cpus": resources.ncpus,
        "allocated_hosts": resources.nhosts,
        "allocated_nodes": [node.to_json() for node in iter_job_nodes(resources)],
    }


JOB = RecordCodec("job_info", *_derive_rows(
    jobs.JOB,
    """account accrue_time admin_comment array_job_id array_task_id? array_max_tasks array_task_string association_id
    batch_features batch_flag batch_host flags burst_buffer burst_buffer_state cluster cluster_features command comment
    container contiguous core_spec? thread_spec cores_per_socket? billable_tres cpus_per_task cpu_frequency_minimum?
    cpu_frequency_maximum? cpu_frequency_governor? cpus_per_tres deadline delay_boot dependency derived_exit_code
    eligible_time end_time excluded_nodes exit_code features federation_origin federation_siblings_active
    federation_siblings_viable gres_detail group_id group_name job_id job_resources job_state last_sched_evaluation
    licenses max_cpus max_nodes mcs_label memory_per_tres name nodes nice tasks_per_core? tasks_per_node?
    tasks_per_socket? tasks_per_board? cpus node_count tasks? het_job_id het_job_id_set het_job_offset partition prefer
    memory_per_node memory_per_cpu minimum_cpus_per_node minimum_tmp_disk_per_node preempt_time pre_sus_time priority
    profile qos reboot required_nodes requeue resize_time restart_cnt resv_name shared show_flags sockets_per_board
    sockets_per_node? start_time state_description state_reason standard_error standard_input standard_output
    submit_time suspend_time system_comment time_limit? time_minimum threads_per_core? tres_bind tres_freq tres_per_job
    tres_per_node tres_per_socket tres_per_task tres_req_str tres_alloc_str user_id user_name wckey
    current_working_directory""",
    flags=lambda job: [flag.name for flag in _FLAGS if job.bitflags & flag.value],
    core_spec=lambda job: job.core_spec,
    billable_tres=lambda job: None if job.billable_tres == NO_VAL else job.billable_tres,
    group_name=lambda job: name_service.group_name(job.group_id),
    user_name=lambda job: name_service.user_name(job.user_id),
    job_resources=_job_resources,
    job_state=lambda job: state_names.format_job_state(job.job_state),
    nice=lambda job: job.nice - NICE_OFFSET or None,
    cpus=lambda job: None if job.num_tasks in (NO_VAL, INFINITE) else job.num_cpus,
    memory_per_node=lambda job: (
        None if job.pn_min_memory & MEM_PER_CPU else _none_if_sentinel(job.pn_min_memory) or None
    ),
    memory_per_cpu=lambda job: (
        _none_if_sentinel(job.pn_min_memory ^ MEM_PER_CPU) if job.pn_min_memory & MEM_PER_CPU else None
    ),
    shared=lambda job: _SHARED.get(job.shared, job.shared),
    show_flags=lambda job: ["SHOW_ALL", "SHOW_DETAIL", "SHOW_LOCAL"],
    standard_error=lambda job: job.std_err or "",
    standard_input=lambda job: job.std_in or "",
    standard_output=lambda job: job.std_out or "",
    **dict.fromkeys(("thread_spec", "cpus_per_task", "profile"), lambda job: None),
))  # fmt: skip
NODE = RecordCodec("node", *_derive_rows(
    nodes.NODE,
    """architecture burstbuffer_network_address boards boot_time comment cores cpu_binding cpu_load? extra
    free_memory:free_mem? cpus last_busy features active_features gres gres_drained gres_used mcs_label name
    next_state_after_reboot address hostname state state_flags next_state_after_reboot_flags operating_system owner
    partitions port real_memory reason reason_changed_at reason_set_by_user slurmd_start_time sockets threads
    temporary_disk weight tres slurmd_version:version alloc_memory alloc_cpus idle_cpus:alloc_idle_cpus tres_used
    tres_weighted""",
    features=lambda entry: entry.node.features or "",
    active_features=lambda entry: entry.node.features_act or "",
    gres_drained=lambda entry: entry.node.gres_drain or "N/A",
    next_state_after_reboot=lambda entry: "invalid",
    next_state_after_reboot_flags=lambda entry: [],
    state=lambda entry: state_names.node_base_name(entry.node.node_state).lower(),
    state_flags=lambda entry: state_names.node_flag_names(entry.node.node_state),
    owner=lambda entry: None if (uid := entry.node.owner) == NO_VAL else name_service.user_name(uid) or str(uid),
    reason_set_by_user=lambda entry: name_service.user_name(entry.node.reason_uid) if entry.node.reason_time else None,
    tres_used=lambda entry: entry.node.select_nodeinfo.tres_alloc_fmt_str or None,
))  # fmt: skip

"""Jobs and nodes in v0.0.38, which is not served: it is what squeue and sinfo of 22.05 print for `--json`.

A key has its value from its row in the table of the later versions. Here stands which keys there are, and what this
version says otherwise: a number is bare, and where its key has a `?`, null for one that is not set or has no end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from flurm.bridge import states, users
from flurm.bridge.shown.cores import on_nodes
from flurm.rest import versions
from flurm.rest.kinds import BOOL, TEXT, TEXTS, Value
from flurm.rest.shapes import Row, Shape, words
from flurm.rest.tables import jobs, nodes
from flurm.rest.tables.common import REASON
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

__all__ = ["JOB", "NODE", "VERSION"]

VERSION = 38
_ABSENT = {NO_VAL, NO_VAL16, INFINITE, INFINITE16, NO_VAL64}
_SHARED = {0: "none", 1: "shared", 2: "user", 3: "mcs", NO_VAL16: None}
_FLAGS = (*words(JobFlag, """KILL_INV_DEP NO_KILL_INV_DEP HAS_STATE_DIR BACKFILL_TEST GRES_ENFORCE_BIND TEST_NOW_ONLY
    SPREAD_JOB USE_MIN_NODES JOB_KILL_HURRY:KILL_HURRY TRES_STR_CALC SIB_JOB_FLUSH HET_JOB_FLAG JOB_CPUS_SET:CPUS_SET
    TOP_PRIO_TMP JOB_ACCRUE_OVER:ACCRUE_OVER GRES_DISABLE_BIND JOB_WAS_RUNNING:WAS_RUNNING JOB_MEM_SET:MEM_SET CRON_JOB
    JOB_RESIZED:RESIZED"""),)  # fmt: skip


def _known(number: int) -> int | None:
    return None if number in _ABSENT else number


_BARE = Value({})
_KNOWN = Value({}, lambda number, _: _known(number))


def _rows(later: Shape, keys: str, **otherwise: Callable[[Any], Any]) -> Iterator[Row]:
    """`key:later_key` where it has been renamed."""
    known = {row.key: row for row in later.rows_in(versions.OLDEST)}
    for each in keys.split():
        key, _, renamed = each.rstrip("?").partition(":")
        row = Row(key, _BARE, otherwise[key]) if key in otherwise else known[renamed or key]
        kind = _KNOWN if each.endswith("?") else row.kind if row.kind in (TEXT, TEXTS, BOOL, REASON) else _BARE
        yield Row(key, kind, row.source or row.key, since=VERSION)


def _holdings(job: JobInfo) -> dict[str, Any]:
    if (held := job.job_resrcs).nhosts in (0, NO_VAL):
        return {}
    return {
        "nodes": held.nodes or "",
        "allocated_cores" if held.cr_type & SelectFlag.CORE else "allocated_cpus": held.ncpus,
        "allocated_hosts": held.nhosts,
        "allocated_nodes": [node.document() for node in on_nodes(held)],
    }


JOB = Shape("job_info", *_rows(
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
    flags=lambda job: [word.text for word in _FLAGS if job.bitflags & word.value],
    core_spec=lambda job: job.core_spec,
    billable_tres=lambda job: None if job.billable_tres == NO_VAL else job.billable_tres,
    group_name=lambda job: users.group_name(job.group_id),
    user_name=lambda job: users.user_name(job.user_id),
    job_resources=_holdings,
    job_state=lambda job: states.job_state(job.job_state),
    nice=lambda job: job.nice - NICE_OFFSET or None,
    cpus=lambda job: None if job.num_tasks in (NO_VAL, INFINITE) else job.num_cpus,
    memory_per_node=lambda job: None if job.pn_min_memory & MEM_PER_CPU else _known(job.pn_min_memory) or None,
    memory_per_cpu=lambda job: _known(job.pn_min_memory ^ MEM_PER_CPU) if job.pn_min_memory & MEM_PER_CPU else None,
    shared=lambda job: _SHARED.get(job.shared, job.shared),
    show_flags=lambda job: ["SHOW_ALL", "SHOW_DETAIL", "SHOW_LOCAL"],
    standard_error=lambda job: job.std_err or "",
    standard_input=lambda job: job.std_in or "",
    standard_output=lambda job: job.std_out or "",
    **dict.fromkeys(("thread_spec", "cpus_per_task", "profile"), lambda job: None),
))  # fmt: skip
NODE = Shape("node", *_rows(
    nodes.NODE,
    """architecture burstbuffer_network_address boards boot_time comment cores cpu_binding cpu_load? extra
    free_memory:free_mem? cpus last_busy features active_features gres gres_drained gres_used mcs_label name
    next_state_after_reboot address hostname state state_flags next_state_after_reboot_flags operating_system owner
    partitions port real_memory reason reason_changed_at reason_set_by_user slurmd_start_time sockets threads
    temporary_disk weight tres slurmd_version:version alloc_memory alloc_cpus idle_cpus:alloc_idle_cpus tres_used
    tres_weighted""",
    features=lambda each: each.node.features or "",
    active_features=lambda each: each.node.features_act or "",
    gres_drained=lambda each: each.node.gres_drain or "N/A",
    next_state_after_reboot=lambda each: "invalid",
    next_state_after_reboot_flags=lambda each: [],
    state=lambda each: states.node_base_word(each.node.node_state).lower(),
    state_flags=lambda each: states.node_flag_words(each.node.node_state),
    owner=lambda each: None if (uid := each.node.owner) == NO_VAL else users.user_name(uid) or str(uid),
    reason_set_by_user=lambda each: users.user_name(each.node.reason_uid) if each.node.reason_time else None,
    tres_used=lambda each: each.node.select_nodeinfo.tres_alloc_fmt_str or None,
))  # fmt: skip

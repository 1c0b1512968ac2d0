"""The JSON table for jobs as reported by the controller."""

from collections.abc import Callable
from typing import Any

from flurm.core.records.bits import bit_indexes
from flurm.rest.codecs import BOOL, EMPTY_LIST, GROUP, LIMIT16, LIMIT32, RATIO, TEXT, TEXTS, TIMESTAMP, U16, U32, USER
from flurm.rest.record_codec import ListOf, RecordCodec, Row, whole_record
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import enums
from flurm.rest.tables.common import (
    EXIT,
    MEMORY_PER_CPU,
    MEMORY_PER_NODE,
    REASON,
    computed_row,
    expand_stdio_path,
    format_array_tasks,
)
from flurm.rest.tables.job_resources import JOB_RESOURCES, JOB_RESOURCES_V40
from flurm.slurm import name_service
from flurm.slurm.launch.filenames import default_output_pattern
from protocol.constants import CORE_SPEC_THREAD, NICE_OFFSET, NO_VAL, JobShared
from protocol.messages import JobInfo


def get_job_id(job: JobInfo) -> int:
    """Return the job's ID from the field in which its Slurm release stores it."""
    return job.job_id or job.step_id.job_id


def _allocated_resources(job: JobInfo) -> Any:
    """Return the job's allocated resources, or None if it has none."""
    return None if job.job_resrcs.nhosts in (0, NO_VAL) else job.job_resrcs


def _requested_memory(job: JobInfo) -> int:
    """Return the job's memory request, falling back to its memory per GPU as slurmrestd does."""
    per_gpu = (job.mem_per_tres or "").rpartition(":")[2]
    return job.pn_min_memory or (int(per_gpu) if per_gpu.isdecimal() else 0)


def _priorities_by_partition(job: JobInfo) -> list[tuple[str, int]]:
    """Return (partition name, job priority) for each entry in the job's per-partition priority array."""
    names = job.priority_array_names or job.priority_array_parts or ""
    return list(zip(names.split(","), job.priority_array, strict=False))


def _expand_path(job: JobInfo, pattern: str | None) -> str:
    """Expand a filename pattern for the job's batch step."""
    if not pattern or "%" not in pattern:
        return expand_stdio_path(pattern, job.work_dir, {})
    values = {
        "A": job.array_job_id or get_job_id(job),
        "a": job.array_task_id,
        "j": get_job_id(job),
        "J": get_job_id(job),
        "N": job.batch_host,
        "s": "batch",
        "u": job.user_name or name_service.user_name(job.user_id),
        "x": job.name,
        **dict.fromkeys("nt", 0),
    }
    return expand_stdio_path(pattern, job.work_dir, values)


def _stdio_getter(name: str) -> Callable[[JobInfo, RequestContext], str | None]:
    """Return a function that gives the path in the job's std_in, std_out or std_err field."""

    def get_path(job: JobInfo, context: RequestContext) -> str | None:
        """Return the stream's filename pattern, or a batch job's expanded path before v0.0.43.

        Those versions have no separate key for the expanded path.
        """
        pattern: str | None = getattr(job, name)
        if context.version >= 43 or not job.batch_flag:
            return pattern
        default = default_output_pattern(is_array_task=bool(job.array_job_id))
        return _expand_path(job, pattern or ("/dev/null" if name == "std_in" else job.std_out or default))

    return get_path


_STEP_ID = RecordCodec(
    "step_id",
    Row("sluid", TEXT, lambda job: None),
    Row("job_id", LIMIT32, get_job_id),
    Row("step_het_component", LIMIT32, lambda job: NO_VAL),
    Row("step_id", TEXT, lambda job: "entire"),
)
_PRIORITY = RecordCodec(
    "partition_priority", Row("partition", TEXT, lambda pair: pair[0]), Row("priority", U32, lambda pair: pair[1])
)

JOB = RecordCodec(
    "job_info",
    Row("account", TEXT),
    Row("accrue_time", TIMESTAMP),
    Row("admin_comment", TEXT),
    Row("allocating_node", TEXT, "alloc_node"),
    Row("array_job_id", LIMIT32),
    Row("array_task_id", LIMIT32),
    Row("array_max_tasks", LIMIT32),
    Row("array_task_string", TEXT, lambda job: format_array_tasks(job.array_task_str, job.array_max_tasks)),
    Row("association_id", U32, "assoc_id"),
    Row("batch_features", TEXT),
    Row("batch_flag", BOOL),
    Row("batch_host", TEXT),
    Row("flags", enums.JOB_FLAGS, "bitflags"),
    Row("burst_buffer", TEXT),
    Row("burst_buffer_state", TEXT),
    Row("cluster", TEXT),
    Row("cluster_features", TEXT),
    Row("command", TEXT),
    Row("comment", TEXT),
    Row("container", TEXT),
    Row("container_id", TEXT),
    Row("container_type", TEXT, since=45),
    Row("contiguous", BOOL),
    Row("core_spec", U16, lambda job: 0 if job.core_spec & CORE_SPEC_THREAD else job.core_spec),
    Row("thread_spec", U16, lambda job: job.core_spec ^ CORE_SPEC_THREAD if job.core_spec & CORE_SPEC_THREAD else 0),
    Row("cores_per_socket", LIMIT16, "boards_per_node.cores_per_socket"),
    Row("billable_tres", RATIO),
    Row("cpus_per_task", LIMIT16),
    Row("cpu_frequency_minimum", LIMIT32, "cpu_freq_min"),
    Row("cpu_frequency_maximum", LIMIT32, "cpu_freq_max"),
    Row("cpu_frequency_governor", LIMIT32, "cpu_freq_gov"),
    Row("cpus_per_tres", TEXT),
    Row("cron", TEXT, "cronspec"),
    Row("deadline", TIMESTAMP),
    Row("delay_boot", LIMIT32),
    Row("dependency", TEXT),
    Row("derived_exit_code", EXIT, "derived_ec"),
    Row("eligible_time", TIMESTAMP),
    Row("end_time", TIMESTAMP),
    Row("excluded_nodes", TEXT, "exc_nodes"),
    Row("exit_code", EXIT),
    Row("extra", TEXT),
    Row("failed_node", TEXT),
    Row("features", TEXT),
    Row("federation_origin", TEXT, "fed_origin_str"),
    Row("federation_siblings_active", TEXT, "fed_siblings_active_str"),
    Row("federation_siblings_viable", TEXT, "fed_siblings_viable_str"),
    Row("gres_detail", TEXTS, "gres_detail_str"),
    Row("group_id", U32),
    Row("group_name", GROUP, "group_id"),
    Row("het_job_id", LIMIT32),
    Row("het_job_id_set", TEXT),
    Row("het_job_offset", LIMIT32),
    Row("job_id", U32, get_job_id),
    Row("job_resources", JOB_RESOURCES_V40, _allocated_resources, until=40),
    Row("job_resources", JOB_RESOURCES, _allocated_resources, since=41),
    Row("job_size_str", TEXTS, lambda job: job.job_size_str and map(str, bit_indexes(job.job_size_str.mask))),
    Row("job_state", enums.JOB_STATE),
    Row("last_sched_evaluation", TIMESTAMP, "last_sched_eval"),
    Row("licenses", TEXT),
    Row("licenses_allocated", TEXT, since=43),
    Row("mail_type", enums.MAIL),
    Row("mail_user", TEXT),
    Row("max_cpus", LIMIT32),
    Row("max_nodes", LIMIT32),
    Row("mcs_label", TEXT),
    Row("memory_per_tres", TEXT, "mem_per_tres"),
    Row("memory_update_delay", U16, "mem_update_delay", since=45),
    Row("memory_update_margin", U16, "mem_update_margin", since=45),
    Row("name", TEXT),
    Row("network", TEXT),
    Row("nodes", TEXT),
    Row("nice", U32, lambda job: 0 if job.nice == NO_VAL else job.nice - NICE_OFFSET),
    Row("tasks_per_core", LIMIT16, "boards_per_node.ntasks_per_core"),
    Row("tasks_per_tres", LIMIT16, "ntasks_per_tres"),
    Row("tasks_per_node", LIMIT16, "ntasks_per_node"),
    Row("tasks_per_socket", LIMIT16, "boards_per_node.ntasks_per_socket"),
    Row("tasks_per_board", LIMIT16, "boards_per_node.ntasks_per_board"),
    Row("cpus", LIMIT32, "num_cpus"),
    Row("node_count", LIMIT32, "num_nodes"),
    Row("tasks", LIMIT32, "num_tasks"),
    Row("partition", TEXT),
    Row("prefer", TEXT),
    Row("memory_per_cpu", MEMORY_PER_CPU, "pn_min_memory"),
    Row("memory_per_node", MEMORY_PER_NODE, _requested_memory),
    Row("minimum_cpus_per_node", LIMIT16, "pn_min_cpus"),
    Row("minimum_tmp_disk_per_node", LIMIT32, "pn_min_tmp_disk"),
    Row("power.flags", EMPTY_LIST, whole_record, until=44),
    Row("preempt_time", TIMESTAMP),
    Row("preemptable_time", TIMESTAMP),
    Row("pre_sus_time", TIMESTAMP),
    Row("hold", BOOL, lambda job: job.priority == 0),
    Row("priority", LIMIT32),
    Row("priority_by_partition", ListOf(_PRIORITY), _priorities_by_partition, since=42),
    Row("profile", enums.PROFILE),
    Row("qos", TEXT),
    Row("reboot", BOOL),
    Row("required_nodes", TEXT, "req_nodes"),
    Row("minimum_switches", U32, "req_switch", until=41),
    Row("required_switches", U32, "req_switch", since=42),
    Row("requeue", BOOL),
    Row("resize_time", TIMESTAMP),
    Row("restart_cnt", U16),
    Row("resv_name", TEXT),
    Row("scheduled_nodes", TEXT, "sched_nodes"),
    Row("segment_size", U16, since=43),
    Row("selinux_context", TEXT),
    Row("shared", enums.SHARED),
    Row("exclusive", enums.EXCLUSIVE, "shared", until=41),
    Row("oversubscribe", BOOL, lambda job: job.shared != JobShared.NONE, until=41),
    Row("show_flags", enums.SHOW, until=41),
    Row("step_id", _STEP_ID, whole_record, since=44),
    Row("sockets_per_board", U16, "boards_per_node.sockets_per_board"),
    Row("sockets_per_node", LIMIT16, "boards_per_node.sockets_per_node"),
    Row("start_time", TIMESTAMP),
    Row("state_description", TEXT, "state_desc"),
    Row("state_reason", REASON),
    computed_row("standard_input", TEXT, _stdio_getter("std_in")),
    computed_row("standard_output", TEXT, _stdio_getter("std_out")),
    computed_row("standard_error", TEXT, _stdio_getter("std_err")),
    Row("stdin_expanded", TEXT, lambda job: _expand_path(job, job.std_in), since=43),
    Row("stdout_expanded", TEXT, lambda job: _expand_path(job, job.std_out), since=43),
    Row("stderr_expanded", TEXT, lambda job: _expand_path(job, job.std_err), since=43),
    Row("submit_time", TIMESTAMP),
    Row("submit_line", TEXT, since=44),
    Row("suspend_time", TIMESTAMP),
    Row("system_comment", TEXT),
    Row("time_limit", LIMIT32),
    Row("time_minimum", LIMIT32, "time_min"),
    Row("threads_per_core", LIMIT16, "boards_per_node.threads_per_core"),
    Row("tres_bind", TEXT),
    Row("tres_freq", TEXT),
    Row("tres_per_job", TEXT),
    Row("tres_per_node", TEXT),
    Row("tres_per_socket", TEXT),
    Row("tres_per_task", TEXT),
    Row("tres_req_str", TEXT),
    Row("tres_alloc_str", TEXT),
    Row("user_id", U32),
    Row("user_name", USER, "user_id"),
    Row("maximum_switch_wait_time", U32, "wait4switch"),
    Row("wckey", TEXT),
    Row("current_working_directory", TEXT, "work_dir"),
)

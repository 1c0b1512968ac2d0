"""JSON tables for requests that submit, update or signal jobs."""

import math
import re
from collections.abc import Callable
from typing import Any

from flurm.config.values import memory_mib
from flurm.rest.codecs import (
    BOOL,
    CSV,
    EMPTY_LIST,
    EMPTY_OBJECT,
    GROUP,
    HOSTS,
    LIMIT16,
    LIMIT32,
    LIMIT64,
    TEXT,
    TEXTS,
    TIMESTAMP,
    U16,
    U32,
    UNIX_TIME,
    USER,
    read_csv,
    read_int,
)  # fmt: skip
from flurm.rest.record_codec import RecordCodec, Row, no_effect, whole_record
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import enums
from flurm.rest.tables.common import SIGNAL
from protocol import constants as c
from protocol.constants import CORE_SPEC_THREAD, INFINITE, MEM_PER_CPU, NICE_OFFSET, NO_VAL, NO_VAL64, JobShared
from protocol.field_constants import CpuFrequency, Signal, TaskDistributionFlag
from protocol.messages import JobDescription, KillJobs

Setter = Callable[[JobDescription, Any], None]
_RLIMITS = ("cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as")
_MAX_NICE = NICE_OFFSET - 3
_PACKING = {"": 0, "PACK": TaskDistributionFlag.PACK_NODES, "NOPACK": TaskDistributionFlag.NO_PACK_NODES}

_UNPREFIXED_GRES = re.compile(
    r"(?<![^,])(?!(?:gres|cpu|mem|node|license|none)(?![\w-]))(?=[\w-]+(?:[:=,]|$))", re.IGNORECASE
)
_TRES_SPEC = TEXT._replace(read=lambda data, context: _UNPREFIXED_GRES.sub("gres/", TEXT.read(data, context)))
"""Converts `gpu:1`, as accepted by sbatch --gres, to `gres/gpu:1`. The controller would otherwise ignore it."""


def _read_environment(data: Any, context: RequestContext) -> list[str]:
    """Read an environment from a list of `NAME=value`, or from an object as in versions before v0.0.39."""
    if isinstance(data, dict):
        data = [f"{name}={_read_env_value(value, context)}" for name, value in data.items()]
    variables: list[str] = TEXTS.read(data, context)
    return variables


def _read_env_value(value: Any, context: RequestContext) -> str:
    """Convert an environment variable's JSON value to text: null as "" and booleans in lowercase."""
    return "" if value is None else str(value).lower() if isinstance(value, bool) else TEXT.read(value, context)


def _round_up(data: Any) -> Any:
    """Round up a fractional number, bare or in a {number} object, and return other data unchanged.

    Clients compute minutes and MiB by division, and a job must not get less than it requests.
    """
    number = data.get("number") if isinstance(data, dict) else data
    if type(number) is not float or not 0 < number < math.inf:
        return data
    return data | {"number": math.ceil(number)} if isinstance(data, dict) else math.ceil(number)


def _set_env(job: JobDescription, name: str, value: object) -> None:
    """Set a variable in the job's environment. An empty environment stays empty, so the job is rejected."""
    if job.environment:
        job.environment = [
            *(item for item in job.environment if not f"{item}".startswith(f"{name}=")),
            f"{name}={value}",
        ]


def _rlimit_setter(name: str) -> Setter:
    """Return a setter that stores a resource limit in the job's SLURM_RLIMIT_* variable."""

    def set_rlimit(job: JobDescription, limit: int) -> None:
        """Store a resource limit in the job's SLURM_RLIMIT_* variable, unless the limit is unset."""
        if limit != NO_VAL64:
            _set_env(job, f"SLURM_RLIMIT_{name.upper()}", limit)

    return set_rlimit


def _read_node_range(data: Any, context: RequestContext) -> str:
    """Read a node count range from a string, or from a [min, max] list as in versions before v0.0.39."""
    return "-".join(TEXTS.read(data, context))


def _read_memory(data: Any, context: RequestContext) -> Any:
    """Read a memory size in MiB from a number, or from a string with a unit as for sbatch --mem."""
    has_unit = isinstance(data, str) and data[:1].isdecimal()
    return LIMIT64.read(memory_mib(data) if has_unit else _round_up(data), context)


def _set_node_range(job: JobDescription, text: str) -> None:
    """Set the job's minimum and maximum node count from "2" or "2-4". Raises ValueError otherwise."""
    if not (match := re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", text)):
        raise ValueError("expected a count of nodes such as 2 or 2-4")
    job.min_nodes, job.max_nodes = int(match[1]), int(match[2] or match[1])


def _memory_setter(flag: int) -> Setter:
    """Return a setter for a job's memory: per CPU if `flag` is MEM_PER_CPU, or per node if it is 0."""

    def set_memory(job: JobDescription, mib: int) -> None:
        """Set the job's memory request. Raises ValueError if the other memory field already set it."""
        if mib == NO_VAL64:
            return
        if job.pn_min_memory != NO_VAL64:
            raise ValueError("expected memory_per_cpu or memory_per_node, not both")
        job.pn_min_memory = flag | (0 if mib == c.INFINITE64 else read_int(mib, 0, MEM_PER_CPU - 4))

    return set_memory


def _set_hold(job: JobDescription, is_held: int) -> None:
    """Hold a new job by setting its priority to 0 if `is_held`. Otherwise leave the priority alone."""
    if is_held:
        job.priority = 0


def _set_hold_or_release(job: JobDescription, is_held: int) -> None:
    """Hold or release an existing job through its priority.

    Do not use this for a new job: an operator's job would get the release value as its priority, the highest possible.
    """
    job.priority = 0 if is_held else INFINITE


def _set_priority(job: JobDescription, priority: int) -> None:
    """Set the job's priority, unless the value is unset or the job is held."""
    if priority != NO_VAL and job.priority != 0:
        job.priority = priority


def _set_thread_spec(job: JobDescription, count: int) -> None:
    """Request `count` specialized threads, stored in the job's `core_spec` with CORE_SPEC_THREAD set."""
    job.core_spec = CORE_SPEC_THREAD | read_int(count, 0, CORE_SPEC_THREAD - 1)


def _set_oversubscribe(job: JobDescription, enabled: int) -> None:
    """Let the job oversubscribe resources if `enabled`, or else make it exclusive."""
    job.shared = int(JobShared.OK if enabled else JobShared.NONE)


def _set_distribution(job: JobDescription, text: str) -> None:
    """Set the task distribution from text such as `block:cyclic`, `plane=4` or `cyclic,NoPack`.

    `*` selects the default for its level.
    """
    text = re.sub(r"^\*", "block", text).replace(":*", ":cyclic")
    levels, _, packing = text.upper().partition(",")
    name, _, size = levels.replace(":", "_").replace("FCYCLIC", "CFULL").partition("=")
    if name not in c.TaskDistribution.__members__ or packing not in _PACKING:
        raise ValueError("expected a distribution such as block, block:cyclic or plane=4")
    job.task_dist = int(c.TaskDistribution[name]) | int(_PACKING[packing])
    _set_env(job, "SLURM_DISTRIBUTION", text.partition("=")[0])
    if size:
        job.plane_size = read_int(size, 1, c.NO_VAL16 - 1)


def _set_cpu_frequency(job: JobDescription, text: str) -> None:
    """Set the job's CPU frequency from `LOWEST[-HIGHEST[:GOVERNOR]]` or a governor alone."""
    tokens = re.split("[-:]", text.upper())
    if len(tokens) > 3 or not all(item.isdecimal() or item in CpuFrequency.__members__ for item in tokens):
        raise ValueError("expected a frequency such as 2400000, low-high or low-high:OnDemand")
    values = [read_int(item, 1, 0x7FFFFFFF) if item.isdecimal() else int(CpuFrequency[item]) for item in tokens]
    if values[-1] > CpuFrequency.HIGHM1:
        job.cpu_freq_gov = values.pop()
    job.cpu_freq_min, job.cpu_freq_max = [NO_VAL, NO_VAL, *values][-2:]


def _read_site_factor(data: Any, context: RequestContext) -> int:
    """Read a site factor, either plain as for scontrol or with the protocol's offset as for slurmrestd."""
    factor = read_int(data, -_MAX_NICE, NO_VAL)
    return factor if factor >= NICE_OFFSET // 2 else NICE_OFFSET + factor


def _reject_crontab(job: JobDescription, data: Any) -> None:
    """Raise ValueError if a REST job description has a crontab entry, which only scrontab may submit."""
    if data:
        raise ValueError("recurring jobs can only be submitted with scrontab")


_ENVIRONMENT = TEXTS._replace(read=_read_environment)
_MEMORY = LIMIT64._replace(read=_read_memory)
_MINUTES = LIMIT32._replace(read=lambda data, context: LIMIT32.read(_round_up(data), context))
_WARNING_SIGNAL = SIGNAL._replace(read=lambda data, context: 0 if data == "" else SIGNAL.read(data, context))
_NICE = U32._replace(read=lambda data, _: NICE_OFFSET + read_int(data, -_MAX_NICE, _MAX_NICE))

_ALL_FIELDS = RecordCodec(
    "job_desc_msg",
    Row("account", TEXT),
    Row("account_gather_frequency", TEXT, "acctg_freq"),
    Row("admin_comment", TEXT),
    Row("allocation_node_list", TEXT, "alloc_node"),
    Row("allocation_node_port", U16, "alloc_resp_port"),
    Row("argv", TEXTS),
    Row("array", TEXT, "array_inx"),
    Row("batch_features", TEXT),
    Row("begin_time", TIMESTAMP),
    Row("flags", enums.JOB_FLAGS, "bitflags"),
    Row("burst_buffer", TEXT),
    Row("clusters", TEXT),
    Row("cluster_constraint", TEXT, "cluster_features"),
    Row("comment", TEXT),
    Row("contiguous", BOOL),
    Row("container", TEXT),
    Row("container_id", TEXT),
    Row("container_type", TEXT, since=45),
    Row("core_specification", U16, "core_spec"),
    Row("thread_specification", U16, put=_set_thread_spec),
    Row("cpu_binding", TEXT, "cpu_bind"),
    Row("cpu_binding_flags", enums.CPU_BIND, "cpu_bind_type"),
    Row("cpus_per_tres", _TRES_SPEC),
    Row("crontab", EMPTY_OBJECT._replace(read=lambda data, _: data), put=_reject_crontab),
    Row("deadline", UNIX_TIME),
    Row("delay_boot", U32),
    Row("dependency", TEXT),
    Row("end_time", UNIX_TIME),
    Row("environment", _ENVIRONMENT),
    *(Row(f"rlimits.{name}", LIMIT64, put=_rlimit_setter(name)) for name in _RLIMITS),
    Row("cpu_frequency", TEXT, put=_set_cpu_frequency),
    Row("excluded_nodes", HOSTS, "exc_nodes"),
    Row("extra", TEXT),
    Row("constraints", TEXT, "features"),
    Row("group_id", GROUP),
    no_effect(Row("hetjob_group", U32), "heterogeneous job components are numbered in list order"),
    Row("immediate", BOOL),
    no_effect(Row("job_id", U32), "FLURM assigns job ids, and the URL path selects the job to update"),
    Row("kill_on_node_fail", BOOL),
    Row("licenses", TEXT),
    Row("mail_type", enums.MAIL),
    Row("mail_user", TEXT),
    Row("mcs_label", TEXT),
    Row("memory_binding", TEXT, "mem_bind"),
    Row("memory_binding_type", enums.MEMORY_BIND, "mem_bind_type"),
    Row("memory_per_tres", _TRES_SPEC, "mem_per_tres"),
    Row("memory_update_margin", U16, "mem_update_margin", since=45),
    Row("memory_update_delay", U16, "mem_update_delay", since=45),
    Row("name", TEXT),
    Row("network", TEXT),
    Row("nice", _NICE),
    Row("tasks", U32, "num_tasks"),
    Row("oom_kill_step", U16, since=42),
    Row("open_mode", enums.OPEN_MODE),
    Row("reserve_ports", U16, "resv_port_cnt"),
    Row("resv_mpi_ports", U16, "resv_port_cnt", since=41, until=41),
    Row("overcommit", BOOL),
    Row("partition", TEXT),
    Row("distribution_plane_size", U16, "plane_size", until=40),
    Row("distribution_plane_size", LIMIT16, "plane_size", since=41),
    no_effect(Row("power_flags", EMPTY_LIST, until=44), "Slurm has removed this feature"),
    Row("prefer", TEXT),
    Row("hold", BOOL, put=_set_hold),
    Row("priority", LIMIT32, put=_set_priority),
    Row("profile", enums.PROFILE),
    Row("qos", TEXT),
    Row("reboot", BOOL),
    Row("required_nodes", HOSTS, "req_nodes"),
    Row("requeue", BOOL),
    Row("reservation", TEXT),
    Row("script", TEXT),
    Row("oversubscribe", BOOL, put=_set_oversubscribe, until=41),
    Row("exclusive", enums.EXCLUSIVE, "shared", until=41),
    Row("shared", enums.SHARED),
    Row("site_factor", U32._replace(read=_read_site_factor)),
    Row("spank_environment", _ENVIRONMENT, "spank_job_env"),
    Row("step_id", EMPTY_OBJECT, whole_record, since=44),
    Row("distribution", TEXT, put=_set_distribution),
    Row("time_limit", _MINUTES),
    Row("time_minimum", _MINUTES, "time_min"),
    Row("tres_bind", TEXT),
    Row("tres_freq", TEXT),
    Row("tres_per_job", _TRES_SPEC),
    Row("tres_per_node", _TRES_SPEC),
    Row("tres_per_socket", _TRES_SPEC),
    Row("tres_per_task", _TRES_SPEC),
    Row("user_id", USER),
    Row("wait_all_nodes", BOOL),
    Row("kill_warning_flags", enums.KILL, "warn_flags"),
    Row("kill_warning_signal", _WARNING_SIGNAL, "warn_signal"),
    Row("kill_warning_delay", LIMIT16, "warn_time"),
    Row("current_working_directory", TEXT, "work_dir"),
    Row("cpus_per_task", U16),
    Row("minimum_cpus", U32, "min_cpus"),
    Row("maximum_cpus", U32, "max_cpus"),
    Row("nodes", TEXT._replace(read=_read_node_range), put=_set_node_range),
    Row("minimum_nodes", U32, "min_nodes"),
    Row("maximum_nodes", U32, "max_nodes"),
    Row("minimum_boards_per_node", U16, "boards_per_node"),
    Row("minimum_sockets_per_board", U16, "sockets_per_board"),
    Row("sockets_per_node", U16),
    Row("cores_per_socket", U16),
    Row("threads_per_core", U16),
    Row("tasks_per_node", U16, "ntasks_per_node"),
    Row("tasks_per_socket", U16, "ntasks_per_socket"),
    Row("tasks_per_core", U16, "ntasks_per_core"),
    Row("tasks_per_board", U16, "ntasks_per_board"),
    Row("ntasks_per_tres", U16),
    Row("minimum_cpus_per_node", U16, "pn_min_cpus"),
    Row("memory_per_cpu", _MEMORY, put=_memory_setter(MEM_PER_CPU)),
    Row("memory_per_node", _MEMORY, put=_memory_setter(0)),
    Row("temporary_disk_per_node", U32, "pn_min_tmp_disk"),
    no_effect(Row("selinux_context", TEXT), "FLURM does not set SELinux contexts"),
    Row("required_switches", LIMIT32, "req_switch"),
    Row("segment_size", LIMIT16, since=41),
    Row("standard_error", TEXT, "std_err"),
    Row("standard_input", TEXT, "std_in"),
    Row("standard_output", TEXT, "std_out"),
    Row("wait_for_switch", U32, "wait4switch"),
    Row("wckey", TEXT),
    Row("x11", enums.X11),
    Row("x11_magic_cookie", TEXT),
    Row("x11_target_host", TEXT, "x11_target"),
    Row("x11_target_port", U16),
    factory=JobDescription,
)


def _ignore_keys(codec: RecordCodec, keys: str, reason: str, **setters: Setter) -> RecordCodec:
    """Return a copy of a job description's JSON codec that ignores the space-separated `keys`.

    Setting one causes a warning that gives `reason`. `setters` replaces, by JSON key, the functions that store values
    in the job. The copy keeps the schema name, so generated clients see the same type.
    """
    rows = [row._replace(put=setters.get(row.key, row.put)) for row in codec.rows]
    rows = [no_effect(row, reason) if row.key.partition(".")[0] in keys.split() else row for row in rows]
    return RecordCodec(codec.name, *rows, factory=JobDescription)


JOB_DESCRIPTION = _ignore_keys(_ALL_FIELDS, "end_time", "use time_limit or deadline for a new job")
BATCH_JOB = _ignore_keys(JOB_DESCRIPTION, "immediate x11", "the field applies only to job/allocate")
JOB_UPDATE = _ignore_keys(
    _ALL_FIELDS,
    "argv environment group_id immediate oom_kill_step rlimits script spank_environment x11",
    "the field cannot be changed after submission",
    hold=_set_hold_or_release,
)


def apply_sbatch_defaults(job: JobDescription) -> JobDescription:
    """Add the USE_DEFAULT flags, task layout and variables that sbatch would set, and return the job."""
    job.partition = job.partition or None
    defaultable = {"ACCT": job.account, "PART": job.partition, "QOS": job.qos, "WCKEY": job.wckey}
    job.bitflags |= sum(c.JobFlag[f"USE_DEFAULT_{name}"] for name, value in defaultable.items() if not value)
    _infer_task_layout(job)
    gpus = re.search(r"(?:^|,)gres[/:]gpu[=:]([^,]+)", job.tres_per_task or "")
    variables = {
        "SLURM_JOB_NAME": (job.name, None),
        "SLURM_NTASKS": (job.num_tasks, NO_VAL),
        "SLURM_NPROCS": (job.num_tasks, NO_VAL),
        "SLURM_CPUS_PER_TASK": (job.cpus_per_task, c.NO_VAL16),
        "SLURM_NTASKS_PER_NODE": (job.ntasks_per_node, c.NO_VAL16),
        "SLURM_TRES_PER_TASK": (_gres_only(job.tres_per_task), ""),
        "SLURM_GPUS_PER_TASK": (gpus and gpus[1], None),  # The only form that srun 22.05 reads.
        "SLURM_DIST_PLANESIZE": (job.plane_size, c.NO_VAL16),
    }
    for name, (value, unset) in variables.items():
        if value not in (unset, 0):  # srun rejects a count of 0, which the controller treats as unset.
            _set_env(job, name, value)
    return job


def _infer_task_layout(job: JobDescription) -> None:
    """Derive the CPUs per task, distribution and task count from other fields, as sbatch does.

    CPUs in `tres_per_task` set the CPUs per task, and a plane size implies the plane distribution. Tasks per GPU
    without a task or GPU count implies one GPU per node.
    """
    cpus = re.search(r"(?:^|,)cpu[=:]([1-9][0-9]{0,3})(?:,|$)", job.tres_per_task or "")
    if cpus and job.cpus_per_task == c.NO_VAL16:
        job.cpus_per_task = int(cpus[1])
    if 0 < job.plane_size < c.NO_VAL16 and job.task_dist == JobDescription().task_dist:
        _set_distribution(job, "plane")
    devices = map(_gres_only, (job.tres_per_job, job.tres_per_node, job.tres_per_socket, job.tres_per_task))
    has_count = job.num_tasks != NO_VAL or job.ntasks_per_node != c.NO_VAL16 or "gres/gpu" in ",".join(devices)
    if 0 < job.ntasks_per_tres < c.NO_VAL16 and not has_count:
        job.num_tasks = min(job.ntasks_per_tres * (1 if job.min_nodes == NO_VAL else job.min_nodes), NO_VAL - 1)


def _gres_only(resources: str | None) -> str:
    """Return only the GRES entries of a comma-separated TRES string."""
    return ",".join(item for item in (resources or "").split(",") if item.startswith("gres"))


def default_kill_request() -> KillJobs:
    """Return a request that sends SIGKILL and does not select any jobs yet."""
    return KillJobs(signal=int(Signal.KILL), state=c.JOB_STATE_END, user_id=c.NOBODY)


KILL_JOBS = RecordCodec(
    "kill_jobs_msg",
    Row("account", TEXT),
    Row("flags", enums.KILL),
    Row("job_name", TEXT),
    Row("jobs", TEXTS, "jobs_array"),
    Row("partition", TEXT),
    Row("qos", TEXT),
    Row("reservation", TEXT),
    Row("signal", SIGNAL),
    Row("job_state", enums.JOB_STATE, "state"),
    Row("user_id", USER),
    Row("user_name", TEXT),
    Row("wckey", TEXT),
    Row("nodes", CSV._replace(read=lambda data, _: ",".join(read_csv(data))), "nodelist"),
    factory=default_kill_request,
)

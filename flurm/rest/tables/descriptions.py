"""What is asked for a job, when it is submitted or changed; and which jobs a signal is for."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from typing import Any

from flurm.config.values import memory_mib
from flurm.rest.kinds import (
    BOOL,
    COMMAS,
    GROUP,
    HOSTS,
    LIMIT16,
    LIMIT32,
    LIMIT64,
    MOMENT,
    NO_LIST,
    NOTHING,
    SECONDS,
    TEXT,
    TEXTS,
    U16,
    U32,
    USER,
    texts_of,
    whole,
)  # fmt: skip
from flurm.rest.scene import Scene
from flurm.rest.shapes import Row, Shape, unheeded, whole_record
from flurm.rest.tables import words
from flurm.rest.tables.common import SIGNAL
from protocol import constants as c
from protocol.constants import CORE_SPEC_THREAD, INFINITE, MEM_PER_CPU, NICE_OFFSET, NO_VAL, NO_VAL64, JobShared
from protocol.field_constants import CpuFrequency, Signal, TaskDistributionFlag
from protocol.messages import JobDescription, KillJobs

__all__ = ["BATCH_JOB", "CHANGE", "DESCRIPTION", "SIGNALLED", "completed", "signal_request"]

Put = Callable[[JobDescription, Any], None]
_RLIMITS = ("cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as")
_MOST_NICE = NICE_OFFSET - 3
_PACKING = {"": 0, "PACK": TaskDistributionFlag.PACK_NODES, "NOPACK": TaskDistributionFlag.NO_PACK_NODES}

_BARE = re.compile(r"(?<![^,])(?!(?:gres|cpu|mem|node|license|none)(?![\w-]))(?=[\w-]+(?:[:=,]|$))", re.IGNORECASE)
_RESOURCES = TEXT._replace(read=lambda given, scene: _BARE.sub("gres/", TEXT.read(given, scene)))
"""`gpu:1`, as sbatch's --gres takes it, is `gres/gpu:1`: the controller would pass it over."""


def _environment(given: Any, scene: Scene) -> list[str]:
    """A list of `NAME=value`, or an object as versions before v0.0.39 had it."""
    if isinstance(given, dict):
        given = [f"{name}={_variable(value, scene)}" for name, value in given.items()]
    return TEXTS.read(given, scene)


def _variable(value: Any, scene: Scene) -> str:
    return "" if value is None else str(value).lower() if isinstance(value, bool) else TEXT.read(value, scene)


def _rounded_up(given: Any) -> Any:
    """Minutes and MiB come out of divisions. A job gets no less than it asks for."""
    number = given.get("number") if isinstance(given, dict) else given
    if type(number) is not float or not 0 < number < math.inf:
        return given
    return given | {"number": math.ceil(number)} if isinstance(given, dict) else math.ceil(number)


def _tell(job: JobDescription, name: str, value: object) -> None:
    """A job that has no environment stays without one, and is refused for that."""
    if job.environment:
        job.environment = [
            *(each for each in job.environment if not f"{each}".startswith(f"{name}=")),
            f"{name}={value}",
        ]


def _rlimit(name: str) -> Put:
    def put(job: JobDescription, most: int) -> None:
        if most != NO_VAL64:
            _tell(job, f"SLURM_RLIMIT_{name.upper()}", most)

    return put


def _node_counts(given: Any, scene: Scene) -> str:
    """A text, or the least and the most in a list, as versions before v0.0.39 had it."""
    return "-".join(TEXTS.read(given, scene))


def _memory(given: Any, scene: Scene) -> Any:
    """MiB, or a text with a unit as sbatch's --mem takes it."""
    has_unit = isinstance(given, str) and given[:1].isdecimal()
    return LIMIT64.read(memory_mib(given) if has_unit else _rounded_up(given), scene)


def _put_nodes(job: JobDescription, text: str) -> None:
    if not (found := re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", text)):
        raise ValueError("expected a count of nodes such as 2 or 2-4")
    job.min_nodes, job.max_nodes = int(found[1]), int(found[2] or found[1])


def _put_memory(mark: int) -> Put:
    def put(job: JobDescription, mib: int) -> None:
        if mib == NO_VAL64:
            return
        if job.pn_min_memory != NO_VAL64:
            raise ValueError("expected memory_per_cpu or memory_per_node, not both")
        job.pn_min_memory = mark | (0 if mib == c.INFINITE64 else whole(mib, 0, MEM_PER_CPU - 4))

    return put


def _put_hold(job: JobDescription, is_held: int) -> None:
    if is_held:
        job.priority = 0


def _put_hold_or_release(job: JobDescription, is_held: int) -> None:
    """Not for a new job: an operator's would get this priority, the highest."""
    job.priority = 0 if is_held else INFINITE


def _put_priority(job: JobDescription, priority: int) -> None:
    if priority != NO_VAL and job.priority != 0:
        job.priority = priority


def _put_threads(job: JobDescription, count: int) -> None:
    job.core_spec = CORE_SPEC_THREAD | whole(count, 0, CORE_SPEC_THREAD - 1)


def _put_oversubscribe(job: JobDescription, shares: int) -> None:
    job.shared = int(JobShared.OK if shares else JobShared.NONE)


def _put_distribution(job: JobDescription, text: str) -> None:
    """`block:cyclic`, `plane=4`, `cyclic,NoPack`; `*` is what is usual at its level."""
    text = re.sub(r"^\*", "block", text).replace(":*", ":cyclic")
    spread, _, packing = text.upper().partition(",")
    name, _, size = spread.replace(":", "_").replace("FCYCLIC", "CFULL").partition("=")
    if name not in c.TaskDistribution.__members__ or packing not in _PACKING:
        raise ValueError("expected a distribution such as block, block:cyclic or plane=4")
    job.task_dist = int(c.TaskDistribution[name]) | int(_PACKING[packing])
    _tell(job, "SLURM_DISTRIBUTION", text.partition("=")[0])
    if size:
        job.plane_size = whole(size, 1, c.NO_VAL16 - 1)


def _put_frequency(job: JobDescription, text: str) -> None:
    """`LOWEST[-HIGHEST[:GOVERNOR]]`, or a governor alone."""
    named = re.split("[-:]", text.upper())
    if len(named) > 3 or not all(each.isdecimal() or each in CpuFrequency.__members__ for each in named):
        raise ValueError("expected a frequency such as 2400000, low-high or low-high:OnDemand")
    found = [whole(each, 1, 0x7FFFFFFF) if each.isdecimal() else int(CpuFrequency[each]) for each in named]
    if found[-1] > CpuFrequency.HIGHM1:
        job.cpu_freq_gov = found.pop()
    job.cpu_freq_min, job.cpu_freq_max = [NO_VAL, NO_VAL, *found][-2:]


def _site_factor(given: Any, scene: Scene) -> int:
    """As scontrol takes it, or with the offset that it has on the wire, as slurmrestd needs it."""
    factor = whole(given, -_MOST_NICE, NO_VAL)
    return factor if factor >= NICE_OFFSET // 2 else NICE_OFFSET + factor


def _no_crontab(job: JobDescription, given: Any) -> None:
    if given:
        raise ValueError("recurring jobs can only be submitted with scrontab")


_ENVIRONMENT = TEXTS._replace(read=_environment)
_MEMORY = LIMIT64._replace(read=_memory)
_MINUTES = LIMIT32._replace(read=lambda given, scene: LIMIT32.read(_rounded_up(given), scene))
_WARNING = SIGNAL._replace(read=lambda given, scene: 0 if given == "" else SIGNAL.read(given, scene))
_NICE = U32._replace(read=lambda given, _: NICE_OFFSET + whole(given, -_MOST_NICE, _MOST_NICE))

_ALL = Shape(
    "job_desc_msg",
    Row("account", TEXT),
    Row("account_gather_frequency", TEXT, "acctg_freq"),
    Row("admin_comment", TEXT),
    Row("allocation_node_list", TEXT, "alloc_node"),
    Row("allocation_node_port", U16, "alloc_resp_port"),
    Row("argv", TEXTS),
    Row("array", TEXT, "array_inx"),
    Row("batch_features", TEXT),
    Row("begin_time", MOMENT),
    Row("flags", words.JOB_FLAGS, "bitflags"),
    Row("burst_buffer", TEXT),
    Row("clusters", TEXT),
    Row("cluster_constraint", TEXT, "cluster_features"),
    Row("comment", TEXT),
    Row("contiguous", BOOL),
    Row("container", TEXT),
    Row("container_id", TEXT),
    Row("container_type", TEXT, since=45),
    Row("core_specification", U16, "core_spec"),
    Row("thread_specification", U16, put=_put_threads),
    Row("cpu_binding", TEXT, "cpu_bind"),
    Row("cpu_binding_flags", words.CPU_BIND, "cpu_bind_type"),
    Row("cpus_per_tres", _RESOURCES),
    Row("crontab", NOTHING._replace(read=lambda given, _: given), put=_no_crontab),
    Row("deadline", SECONDS),
    Row("delay_boot", U32),
    Row("dependency", TEXT),
    Row("end_time", SECONDS),
    Row("environment", _ENVIRONMENT),
    *(Row(f"rlimits.{name}", LIMIT64, put=_rlimit(name)) for name in _RLIMITS),
    Row("cpu_frequency", TEXT, put=_put_frequency),
    Row("excluded_nodes", HOSTS, "exc_nodes"),
    Row("extra", TEXT),
    Row("constraints", TEXT, "features"),
    Row("group_id", GROUP),
    unheeded(Row("hetjob_group", U32), "heterogeneous job components are numbered in list order"),
    Row("immediate", BOOL),
    unheeded(Row("job_id", U32), "FLURM assigns job ids, and the URL path selects the job to update"),
    Row("kill_on_node_fail", BOOL),
    Row("licenses", TEXT),
    Row("mail_type", words.MAIL),
    Row("mail_user", TEXT),
    Row("mcs_label", TEXT),
    Row("memory_binding", TEXT, "mem_bind"),
    Row("memory_binding_type", words.MEMORY_BIND, "mem_bind_type"),
    Row("memory_per_tres", _RESOURCES, "mem_per_tres"),
    Row("memory_update_margin", U16, "mem_update_margin", since=45),
    Row("memory_update_delay", U16, "mem_update_delay", since=45),
    Row("name", TEXT),
    Row("network", TEXT),
    Row("nice", _NICE),
    Row("tasks", U32, "num_tasks"),
    Row("oom_kill_step", U16, since=42),
    Row("open_mode", words.OPEN_MODE),
    Row("reserve_ports", U16, "resv_port_cnt"),
    Row("resv_mpi_ports", U16, "resv_port_cnt", since=41, until=41),
    Row("overcommit", BOOL),
    Row("partition", TEXT),
    Row("distribution_plane_size", U16, "plane_size", until=40),
    Row("distribution_plane_size", LIMIT16, "plane_size", since=41),
    unheeded(Row("power_flags", NO_LIST, until=44), "Slurm has removed this feature"),
    Row("prefer", TEXT),
    Row("hold", BOOL, put=_put_hold),
    Row("priority", LIMIT32, put=_put_priority),
    Row("profile", words.PROFILE),
    Row("qos", TEXT),
    Row("reboot", BOOL),
    Row("required_nodes", HOSTS, "req_nodes"),
    Row("requeue", BOOL),
    Row("reservation", TEXT),
    Row("script", TEXT),
    Row("oversubscribe", BOOL, put=_put_oversubscribe, until=41),
    Row("exclusive", words.EXCLUSIVE, "shared", until=41),
    Row("shared", words.SHARED),
    Row("site_factor", U32._replace(read=_site_factor)),
    Row("spank_environment", _ENVIRONMENT, "spank_job_env"),
    Row("step_id", NOTHING, whole_record, since=44),
    Row("distribution", TEXT, put=_put_distribution),
    Row("time_limit", _MINUTES),
    Row("time_minimum", _MINUTES, "time_min"),
    Row("tres_bind", TEXT),
    Row("tres_freq", TEXT),
    Row("tres_per_job", _RESOURCES),
    Row("tres_per_node", _RESOURCES),
    Row("tres_per_socket", _RESOURCES),
    Row("tres_per_task", _RESOURCES),
    Row("user_id", USER),
    Row("wait_all_nodes", BOOL),
    Row("kill_warning_flags", words.KILL, "warn_flags"),
    Row("kill_warning_signal", _WARNING, "warn_signal"),
    Row("kill_warning_delay", LIMIT16, "warn_time"),
    Row("current_working_directory", TEXT, "work_dir"),
    Row("cpus_per_task", U16),
    Row("minimum_cpus", U32, "min_cpus"),
    Row("maximum_cpus", U32, "max_cpus"),
    Row("nodes", TEXT._replace(read=_node_counts), put=_put_nodes),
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
    Row("memory_per_cpu", _MEMORY, put=_put_memory(MEM_PER_CPU)),
    Row("memory_per_node", _MEMORY, put=_put_memory(0)),
    Row("temporary_disk_per_node", U32, "pn_min_tmp_disk"),
    unheeded(Row("selinux_context", TEXT), "FLURM does not set SELinux contexts"),
    Row("required_switches", LIMIT32, "req_switch"),
    Row("segment_size", LIMIT16, since=41),
    Row("standard_error", TEXT, "std_err"),
    Row("standard_input", TEXT, "std_in"),
    Row("standard_output", TEXT, "std_out"),
    Row("wait_for_switch", U32, "wait4switch"),
    Row("wckey", TEXT),
    Row("x11", words.X11),
    Row("x11_magic_cookie", TEXT),
    Row("x11_target_host", TEXT, "x11_target"),
    Row("x11_target_port", U16),
    make=JobDescription,
)


def _but_for(shape: Shape, keys: str, why: str, **puts: Put) -> Shape:
    """To generated clients it is the same type."""
    rows = [row._replace(put=puts.get(row.key, row.put)) for row in shape.rows]
    rows = [unheeded(row, why) if row.key.partition(".")[0] in keys.split() else row for row in rows]
    return Shape(shape.name, *rows, make=JobDescription)


DESCRIPTION = _but_for(_ALL, "end_time", "use time_limit or deadline for a new job")
BATCH_JOB = _but_for(DESCRIPTION, "immediate x11", "the field applies only to job/allocate")
CHANGE = _but_for(
    _ALL,
    "argv environment group_id immediate oom_kill_step rlimits script spank_environment x11",
    "the field cannot be changed after submission",
    hold=_put_hold_or_release,
)


def completed(job: JobDescription) -> JobDescription:
    """A new job's description with what sbatch would add: flags for what is left open, variables for the script."""
    job.partition = job.partition or None
    left_open = {"ACCT": job.account, "PART": job.partition, "QOS": job.qos, "WCKEY": job.wckey}
    job.bitflags |= sum(c.JobFlag[f"USE_DEFAULT_{name}"] for name, value in left_open.items() if not value)
    _lay_out(job)
    gpus = re.search(r"(?:^|,)gres[/:]gpu[=:]([^,]+)", job.tres_per_task or "")
    told = {
        "SLURM_JOB_NAME": (job.name, None),
        "SLURM_NTASKS": (job.num_tasks, NO_VAL),
        "SLURM_NPROCS": (job.num_tasks, NO_VAL),
        "SLURM_CPUS_PER_TASK": (job.cpus_per_task, c.NO_VAL16),
        "SLURM_NTASKS_PER_NODE": (job.ntasks_per_node, c.NO_VAL16),
        "SLURM_TRES_PER_TASK": (_devices_in(job.tres_per_task), ""),
        "SLURM_GPUS_PER_TASK": (gpus and gpus[1], None),  # srun 22.05 knows only this
        "SLURM_DIST_PLANESIZE": (job.plane_size, c.NO_VAL16),
    }
    for name, (value, unset) in told.items():
        if value not in (unset, 0):  # srun refuses a count of 0, which to the controller is none
            _tell(job, name, value)
    return job


def _lay_out(job: JobDescription) -> None:
    """Add what sbatch would: CPUs among a task's resources are CPUs per task, the size of a plane means that
    distribution, and tasks per GPU with no count of either mean a GPU on each node."""
    cpus = re.search(r"(?:^|,)cpu[=:]([1-9][0-9]{0,3})(?:,|$)", job.tres_per_task or "")
    if cpus and job.cpus_per_task == c.NO_VAL16:
        job.cpus_per_task = int(cpus[1])
    if 0 < job.plane_size < c.NO_VAL16 and job.task_dist == JobDescription().task_dist:
        _put_distribution(job, "plane")
    devices = map(_devices_in, (job.tres_per_job, job.tres_per_node, job.tres_per_socket, job.tres_per_task))
    is_counted = job.num_tasks != NO_VAL or job.ntasks_per_node != c.NO_VAL16 or "gres/gpu" in ",".join(devices)
    if 0 < job.ntasks_per_tres < c.NO_VAL16 and not is_counted:
        job.num_tasks = min(job.ntasks_per_tres * (1 if job.min_nodes == NO_VAL else job.min_nodes), NO_VAL - 1)


def _devices_in(resources: str | None) -> str:
    return ",".join(each for each in (resources or "").split(",") if each.startswith("gres"))


def signal_request() -> KillJobs:
    """One that cancels, and names no job yet."""
    return KillJobs(signal=int(Signal.KILL), state=c.JOB_STATE_END, user_id=c.NOBODY)


SIGNALLED = Shape(
    "kill_jobs_msg",
    Row("account", TEXT),
    Row("flags", words.KILL),
    Row("job_name", TEXT),
    Row("jobs", TEXTS, "jobs_array"),
    Row("partition", TEXT),
    Row("qos", TEXT),
    Row("reservation", TEXT),
    Row("signal", SIGNAL),
    Row("job_state", words.JOB_STATE, "state"),
    Row("user_id", USER),
    Row("user_name", TEXT),
    Row("wckey", TEXT),
    Row("nodes", COMMAS._replace(read=lambda given, _: ",".join(texts_of(given))), "nodelist"),
    make=signal_request,
)

"""Job fields for nodes, CPUs, tasks, memory, features, licenses and node sharing."""

from collections.abc import Callable

from flurm.client import jobs
from flurm.client.formatting import count_or_star, format_duration, format_memory, format_quantity
from flurm.client.job_fields.allocation_details import allocation_detail_lines
from flurm.client.job_fields.counts import apply_counts
from flurm.client.job_fields.formatters import or_na16, str_or_null
from flurm.client.job_fields.parsers import (
    always,
    parse_count,
    parse_duration_min,
    parse_nonnegative,
    parse_size_mib,
    parse_yes_no,
    skip_empty,
)
from flurm.client.job_fields.schema import (
    Column,
    FormatContext,
    JobField,
    Options,
    Update,
    UpdateRequest,
    line_if_set,
    new_line,
    same_line,
)
from flurm.client.options import flag, optional_arg, recent, with_arg
from flurm.slurm.times import format_full_duration
from protocol.constants import CORE_SPEC_THREAD, INFINITE16, MEM_PER_CPU, NO_VAL, NO_VAL16, JobShared
from protocol.messages.common import MultiCoreData
from protocol.messages.job_info import JobInfo
from protocol.messages.job_submit import JobDescription
from protocol.versions import Version

_EXCLUSIVE = {"": JobShared.NONE, "user": JobShared.USER, "mcs": JobShared.MCS, "topo": JobShared.TOPO}


def _range_updater(min_field: str, max_field: str) -> Callable[[UpdateRequest, str], None]:
    """Return a `scontrol update` handler that stores `2` or `2-4` in the two named job fields."""

    def set_range(change: UpdateRequest, value: str) -> None:
        """Store `MIN[-MAX]` in the update request. Without MAX, the maximum is left unchanged."""
        low, dash, high = value.partition("-")
        setattr(change.record, min_field, parse_nonnegative(low, 0))
        if dash:
            setattr(change.record, max_field, parse_nonnegative(high, 0))

    return set_range


def _parse_boot_delay(value: str, now_s: float) -> int:
    """Parse the duration of `--delay-boot` into seconds, in whole minutes."""
    return parse_duration_min(value, now_s) * 60


def _parse_exclusive(value: str, now_s: float) -> int:
    """Parse `--exclusive[=user|mcs|topo]` into the job's `shared` value. Raises ValueError."""
    if value.lower() not in _EXCLUSIVE:
        raise ValueError(value)
    return int(_EXCLUSIVE[value.lower()])


def _format_exclusive(shared: int) -> str:
    """Format a job's `shared` value as its exclusive mode: NODE, USER, MCS, TOPO or NO."""
    return next((name.upper() or "NODE" for name, mode in _EXCLUSIVE.items() if mode == shared), "NO")


def _parse_oversubscribe(value: str, now_s: float) -> int:
    """Parse an OverSubscribe value: 1 for `ok`, `yes` or `1`, and 0 for `no` or `0`."""
    return 1 if value.lower() == "ok" else parse_yes_no(value, now_s)


def _format_num_nodes(job: JobInfo, view: FormatContext) -> str:
    """Format a job's allocated node count, or its requested `MIN[-MAX]` while it is pending."""
    if not jobs.is_pending(job):
        return str(job.num_nodes)
    min_nodes = jobs.node_count(job)
    if job.max_nodes and job.max_nodes != NO_VAL:
        return f"{min_nodes}-{max(job.max_nodes, min_nodes)}"
    return str(min_nodes)


def _node_minimum_formatter(name: str, unit: str = "") -> Callable[[JobInfo, FormatContext], str]:
    """Return a formatter for the named per-node minimum, such as `pn_min_cpus`."""

    def format_minimum(job: JobInfo, view: FormatContext) -> str:
        """Format the job's per-node minimum, scaled to a larger unit unless --noconvert is set."""
        value = getattr(job, name) & ~MEM_PER_CPU
        return f"{value}{unit if value else ''}" if view.keeps_units else format_quantity(value, unit)

    return format_minimum


def _join_counts(*counts: int) -> str:
    """Join 16-bit counts with colons, showing `*` for those that are unset."""
    return ":".join(count_or_star(value) for value in counts)


def _format_sct(multi_core: MultiCoreData) -> str:
    """Format sockets:cores:threads."""
    return _join_counts(multi_core.sockets_per_node, multi_core.cores_per_socket, multi_core.threads_per_core)


def _sct_sort_key(job: JobInfo, view: FormatContext) -> tuple[int, int, int]:
    """Return the requested (sockets, cores, threads)."""
    multi_core = job.boards_per_node
    return multi_core.sockets_per_node, multi_core.cores_per_socket, multi_core.threads_per_core


def _format_bsct(multi_core: MultiCoreData) -> str:
    """Format boards:sockets:cores:threads."""
    return _join_counts(
        multi_core.boards_per_node,
        multi_core.sockets_per_board,
        multi_core.cores_per_socket,
        multi_core.threads_per_core,
    )


def _format_ntasks_per(job: JobInfo, view: FormatContext) -> str:
    """Format the tasks per node:board:socket:core."""
    multi_core = job.boards_per_node
    return _join_counts(
        job.ntasks_per_node, multi_core.ntasks_per_board, multi_core.ntasks_per_socket, multi_core.ntasks_per_core
    )


def _format_core_spec(wire: int) -> str:
    """Format a `core_spec` wire value as a core count, `N Threads`, or `N/A` if it is unset."""
    if wire == NO_VAL16:
        return "N/A"
    return f"{wire & ~CORE_SPEC_THREAD} Threads" if wire & CORE_SPEC_THREAD else str(wire)


def _parse_thread_spec(value: str, now_s: float) -> int:
    """Parse a count of specialized threads into a `core_spec` value with the thread flag set."""
    return parse_nonnegative(value, now_s) | CORE_SPEC_THREAD


def _format_core_spec_item(job: JobInfo, view: FormatContext) -> str:
    """Format the `CoreSpec=` or `ThreadSpec=` item of `scontrol show job`."""
    if job.core_spec in (NO_VAL16, INFINITE16):
        return "CoreSpec=*"
    if job.core_spec & CORE_SPEC_THREAD:
        return f"ThreadSpec={job.core_spec & ~CORE_SPEC_THREAD}"
    return f"CoreSpec={job.core_spec}"


def _format_memory_item(job: JobInfo, view: FormatContext) -> str:
    """Format the `MinMemoryCPU=` or `MinMemoryNode=` item of `scontrol show job`."""
    return f"MinMemory{'CPU' if job.pn_min_memory & MEM_PER_CPU else 'Node'}={jobs.format_min_memory(job)}"


def _apply_resources(job: JobDescription, options: Options) -> None:
    """Append `--resources` to the job's licenses, as Slurm's commands do."""
    if resources := options.get("resources"):
        job.licenses = ",".join(filter(None, (job.licenses, resources)))


FIELDS = (
    JobField("num_nodes", "min_nodes", option=with_arg("nodes", "N"), apply=apply_counts,
        update=Update("NumNodes ReqNodes", apply=_range_updater("min_nodes", "max_nodes")),
        squeue=Column("NODES", "D", names="numnodes", text=lambda job, view: str(jobs.node_count(job)),
            sort_key=lambda job, view: jobs.node_count(job), reads="num_nodes max_nodes req_nodes job_state"),
        show=new_line("NumNodes", text=_format_num_nodes)),
    JobField("max_nodes", squeue=Column("MAX_NODES", text=lambda job, view: str(job.max_nodes or job.num_nodes),
        reads="max_nodes num_nodes")),
    JobField("num_cpus", "min_cpus", update=Update("NumCPU[s]", apply=_range_updater("min_cpus", "max_cpus")),
        squeue=Column("CPUS", "C", names="numcpus", sort_key=True), show=same_line("NumCPUs")),
    JobField("max_cpus", squeue=Column("MAX_CPUS", text=lambda job, view: str(job.max_cpus or job.num_cpus),
        reads="max_cpus num_cpus")),
    JobField("num_tasks", option=with_arg("ntasks", "n"), apply=apply_counts,
        update=Update("NumTasks ReqProcs", parse_nonnegative), squeue=Column("TASKS", names="numtasks"),
        show=same_line("NumTasks", lambda tasks: "N/A" if tasks == NO_VAL else str(tasks))),
    JobField("cpus_per_task", option=with_arg("cpus_per_task", "c"), apply=apply_counts,
        update=Update("CPU[sPerTask]", parse_count),
        squeue=Column("CPUS_PER_TASK", fmt=or_na16, names="cpus-per-task cpuspertask"),
        show=same_line("CPUs/Task", lambda cpus: "N/A" if cpus == NO_VAL16 else str(cpus))),
    JobField("boards_per_node", squeue=Column("S:C:T", "z", _format_sct, names="sct", sort_key=_sct_sort_key,
        reads="boards_per_node.sockets_per_node boards_per_node.cores_per_socket boards_per_node.threads_per_core"),
        show=same_line("ReqB:S:C:T", _format_bsct)),
    JobField("boards_per_node.boards_per_node", squeue=Column("BOARDS_PER_NODE")),
    JobField("boards_per_node.sockets_per_board", squeue=Column("SOCKETS_PER_BOARD", fmt=or_na16, names="sperboard")),
    JobField("boards_per_node.cores_per_socket", "cores_per_socket", option=with_arg("cores_per_socket"),
        parse=parse_count, update=Update("ReqC[ores]", parse_count),
        squeue=Column("CORES_PER_SOCKET", "I", count_or_star, names="cores", sort_key=True)),
    JobField("boards_per_node.threads_per_core", "threads_per_core",
        option=with_arg("threads_per_core", env_var="SBATCH_THREADS_PER_CORE"), parse=parse_count,
        update=Update("ReqT[hreads]", parse_count),
        squeue=Column("THREADS_PER_CORE", "J", count_or_star, names="threads", sort_key=True)),
    JobField("tres_alloc_str",
        squeue=Column("TRES_ALLOC", names="tres-alloc tres",
            text=lambda job, view: job.tres_alloc_str or job.tres_req_str or "N/A",
            reads="tres_alloc_str tres_req_str"),
        show=new_line("TRES", text=lambda job, view: str_or_null(job.tres_alloc_str or job.tres_req_str))),
    JobField("boards_per_node.sockets_per_node", "sockets_per_node", option=with_arg("sockets_per_node"),
        parse=parse_count, update=Update("ReqS[ockets]", parse_count),
        squeue=Column("SOCKETS_PER_NODE", "H", count_or_star, names="sockets", sort_key=True),
        show=new_line("Socks/Node", count_or_star)),
    JobField("ntasks_per_node", option=with_arg("ntasks_per_node", "", "ntasks-per-node", "tasks-per-node"),
        parse=parse_count, update=Update("Ta[sksPerNode]", parse_count),
        squeue=Column("NTASKS_PER_NODE", fmt=or_na16, names="ntpernode"),
        show=same_line("NtasksPerN:B:S:C", text=_format_ntasks_per)),
    JobField("boards_per_node.ntasks_per_board", squeue=Column("NTASKS_PER_BOARD", fmt=or_na16, names="ntperboard")),
    JobField("boards_per_node.ntasks_per_socket", "ntasks_per_socket", option=with_arg("ntasks_per_socket"),
        parse=parse_count, squeue=Column("NTASKS_PER_SOCKET", fmt=or_na16, names="ntpersocket")),
    JobField("boards_per_node.ntasks_per_core", "ntasks_per_core", option=with_arg("ntasks_per_core"),
        parse=parse_count, squeue=Column("NTASKS_PER_CORE", fmt=or_na16, names="ntpercore")),
    JobField("core_spec", option=with_arg("core_spec", "S", env_var="SBATCH_CORE_SPEC"), parse=parse_nonnegative,
        update=Update("Core[Spec]", parse_nonnegative), squeue=Column("CORE_SPEC", "X", _format_core_spec),
        show=same_line("", text=_format_core_spec_item)),
    JobField("core_spec", option=with_arg("thread_spec", env_var="SBATCH_THREAD_SPEC"),
        parse=_parse_thread_spec, update=Update("Thre[adSpec]", _parse_thread_spec)),
    JobField("job_resrcs", show=new_line("", text=allocation_detail_lines)),
    JobField("pn_min_cpus", option=with_arg("mincpus"), apply=apply_counts,
        update=Update("MinC[PUsNode]", parse_nonnegative),
        squeue=Column("MIN_CPUS", "c", text=_node_minimum_formatter("pn_min_cpus"), sort_key=True),
        show=new_line("MinCPUsNode")),
    JobField("pn_min_memory", option=with_arg("mem", env_var="SBATCH_MEM_PER_NODE"), parse=parse_size_mib,
        update=Update("MinMemoryN[ode]", parse_size_mib),
        squeue=Column("MIN_MEMORY", "m", text=_node_minimum_formatter("pn_min_memory", "M"),
            sort_key=lambda job, view: job.pn_min_memory & ~MEM_PER_CPU),
        show=same_line("", text=_format_memory_item)),
    JobField("pn_min_memory", option=with_arg("mem_per_cpu", env_var="SBATCH_MEM_PER_CPU"),
        parse=lambda value, now_s: parse_size_mib(value, now_s) | MEM_PER_CPU,
        update=Update("MinMemoryC[PU]", lambda value, now_s: parse_size_mib(value, now_s) | MEM_PER_CPU)),
    JobField("pn_min_tmp_disk", option=with_arg("tmp", never_empty=True), parse=skip_empty(parse_size_mib),
        update=Update("MinTm[pDiskNode]", parse_nonnegative),
        squeue=Column("MIN_TMP_DISK", "d", text=_node_minimum_formatter("pn_min_tmp_disk", "M"), sort_key=True),
        show=same_line("MinTmpDiskNode", format_memory)),
    JobField("features", option=with_arg("constraint", "C", env_var="SBATCH_CONSTRAINT"), update=Update("F[eatures]"),
        squeue=Column("FEATURES", "f", names="feature", sort_key=True), show=new_line("Features")),
    JobField("delay_boot", option=with_arg("delay_boot", env_var="SBATCH_DELAY_BOOT"),
        parse=_parse_boot_delay, update=Update("Delay[Boot]", _parse_boot_delay),
        squeue=Column("DELAY_BOOT", fmt=format_duration), show=same_line("DelayBoot", format_full_duration)),
    JobField("cluster_features", option=with_arg("cluster_constraint", env_var="SBATCH_CLUSTER_CONSTRAINT"),
        update=Update("ClusterF[eatures]"),
        squeue=Column("CLUSTER_FEATURES", names="clusterfeature"), show=line_if_set("ClusterFeatures")),
    JobField("prefer", option=with_arg("prefer"), update=Update("Pre[fer]"),
        squeue=Column("PREFER"), show=line_if_set("Prefer")),
    JobField("resv_name", "reservation", option=with_arg("reservation", env_var="SBATCH_RESERVATION"),
        update=Update("Res[ervationName]"),
        squeue=Column("RESERVATION", "v", sort_key=True), show=line_if_set("Reservation")),
    JobField("shared", option=flag("oversubscribe", "s", "oversubscribe", "share"), parse=always(int(JobShared.OK)),
        update=Update("Ov[erSubscribe] Sh[ared]", _parse_oversubscribe),
        squeue=Column("OVER_SUBSCRIBE", "h", jobs.format_oversubscribe, sort_key=True),
        show=new_line("OverSubscribe", jobs.format_oversubscribe)),
    JobField("shared", option=optional_arg("exclusive", env_var="SBATCH_EXCLUSIVE"), parse=_parse_exclusive,
        squeue=Column("EXCLUSIVE", fmt=_format_exclusive)),
    JobField("contiguous", option=flag("contiguous"), parse=always(1), update=Update("Con[tiguous]", parse_yes_no),
        squeue=Column("CONTIGUOUS", "O", sort_key=True), show=same_line("Contiguous")),
    JobField("licenses", option=with_arg("licenses", "L"), update=Update("L[icenses]"),
        squeue=Column("LICENSES", "W"), show=same_line("Licenses")),
    JobField("licenses", option=recent(with_arg("resources")), apply=_apply_resources),
    JobField("licenses_allocated", squeue=Column("LICENSES_ALLOC", min_version=Version.V25_05)),
    JobField("network", option=with_arg("network", env_var="SBATCH_NETWORK"),
        squeue=Column("NETWORK"), show=same_line("Network")),
    JobField(desc_field="overcommit", option=flag("overcommit", "O", env_var="SBATCH_OVERCOMMIT"), parse=always(1)),
)  # fmt: skip

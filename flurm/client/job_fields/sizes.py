"""What the job wants and has: nodes, CPUs, tasks, memory, features, licences, and whether it shares its nodes."""

from __future__ import annotations

from collections.abc import Callable

from flurm.bridge.times import full_span
from flurm.client import jobs
from flurm.client.job_fields.allocated import allocated_lines
from flurm.client.job_fields.counts import put_counts
from flurm.client.job_fields.reading import always, count, count_from_0, if_any, mebibytes, minutes, yes
from flurm.client.job_fields.row import Change, Column, JobField, Update, View, also, line, only
from flurm.client.job_fields.writing import or_na16, plain
from flurm.client.options import flag, maybe, takes
from flurm.client.texts import amount, memory, span, star
from protocol.constants import CORE_SPEC_THREAD, INFINITE16, MEM_PER_CPU, NO_VAL, NO_VAL16, JobShared
from protocol.messages import JobInfo
from protocol.messages.common import MultiCoreData
from protocol.versions import Version

__all__ = ["FIELDS"]

_EXCLUSIVE = {"": JobShared.NONE, "user": JobShared.USER, "mcs": JobShared.MCS, "topo": JobShared.TOPO}


def _change_range(least_field: str, most_field: str) -> Callable[[Change, str], None]:
    """`2` or `2-4`."""

    def put(change: Change, value: str) -> None:
        least, dash, most = value.partition("-")
        setattr(change.record, least_field, count_from_0(least, 0))
        if dash:
            setattr(change.record, most_field, count_from_0(most, 0))

    return put


def _boot_delay(given: str, now_s: float) -> int:
    return minutes(given, now_s) * 60


def _exclusive(given: str, now_s: float) -> int:
    if given.lower() not in _EXCLUSIVE:
        raise ValueError(given)
    return int(_EXCLUSIVE[given.lower()])


def _exclusive_word(shared: int) -> str:
    return next((word.upper() or "NODE" for word, its in _EXCLUSIVE.items() if its == shared), "NO")


def _shared(given: str, now_s: float) -> int:
    return 1 if given.lower() == "ok" else yes(given, now_s)


def _node_numbers(job: JobInfo, view: View) -> str:
    if not jobs.is_pending(job):
        return str(job.num_nodes)
    least = jobs.node_count(job)
    if job.max_nodes and job.max_nodes != NO_VAL:
        return f"{least}-{max(job.max_nodes, least)}"
    return str(least)


def _least(name: str, unit: str = "") -> Callable[[JobInfo, View], str]:
    """What is asked of each node at least."""

    def text(job: JobInfo, view: View) -> str:
        value = getattr(job, name) & ~MEM_PER_CPU
        return f"{value}{unit if value else ''}" if view.keeps_units else amount(value, unit)

    return text


def _stars(*counts: int) -> str:
    return ":".join(star(each) for each in counts)


def _sockets_cores_threads(per: MultiCoreData) -> str:
    return _stars(per.sockets_per_node, per.cores_per_socket, per.threads_per_core)


def _by_shape(job: JobInfo, view: View) -> tuple[int, int, int]:
    per = job.boards_per_node
    return per.sockets_per_node, per.cores_per_socket, per.threads_per_core


def _boards_and_all(per: MultiCoreData) -> str:
    return _stars(per.boards_per_node, per.sockets_per_board, per.cores_per_socket, per.threads_per_core)


def _tasks_per(job: JobInfo, view: View) -> str:
    per = job.boards_per_node
    return _stars(job.ntasks_per_node, per.ntasks_per_board, per.ntasks_per_socket, per.ntasks_per_core)


def _core_spec(wire: int) -> str:
    if wire == NO_VAL16:
        return "N/A"
    return f"{wire & ~CORE_SPEC_THREAD} Threads" if wire & CORE_SPEC_THREAD else str(wire)


def _threads(given: str, now_s: float) -> int:
    return count_from_0(given, now_s) | CORE_SPEC_THREAD


def _core_spec_part(job: JobInfo, view: View) -> str:
    if job.core_spec in (NO_VAL16, INFINITE16):
        return "CoreSpec=*"
    if job.core_spec & CORE_SPEC_THREAD:
        return f"ThreadSpec={job.core_spec & ~CORE_SPEC_THREAD}"
    return f"CoreSpec={job.core_spec}"


def _memory_part(job: JobInfo, view: View) -> str:
    return f"MinMemory{'CPU' if job.pn_min_memory & MEM_PER_CPU else 'Node'}={jobs.minimum_memory(job)}"


FIELDS = (
    JobField("num_nodes", "min_nodes", option=takes("nodes", "N"), put=put_counts,
        update=Update("NumNodes ReqNodes", put=_change_range("min_nodes", "max_nodes")),
        squeue=Column("NODES", "D", words="numnodes", text=lambda job, view: str(jobs.node_count(job)),
            order=lambda job, view: jobs.node_count(job)),
        show=line("NumNodes", text=_node_numbers)),
    JobField("max_nodes", squeue=Column("MAX_NODES", text=lambda job, view: str(job.max_nodes or job.num_nodes))),
    JobField("num_cpus", "min_cpus", update=Update("NumCPU[s]", put=_change_range("min_cpus", "max_cpus")),
        squeue=Column("CPUS", "C", words="numcpus", order=True), show=also("NumCPUs")),
    JobField("max_cpus", squeue=Column("MAX_CPUS", text=lambda job, view: str(job.max_cpus or job.num_cpus))),
    JobField("num_tasks", option=takes("ntasks", "n"), put=put_counts, update=Update("NumTasks ReqProcs", count_from_0),
        squeue=Column("TASKS", words="numtasks"),
        show=also("NumTasks", lambda tasks: "N/A" if tasks == NO_VAL else str(tasks))),
    JobField("cpus_per_task", option=takes("cpus_per_task", "c"), put=put_counts,
        update=Update("CPU[sPerTask]", count),
        squeue=Column("CPUS_PER_TASK", write=or_na16, words="cpus-per-task cpuspertask"),
        show=also("CPUs/Task", lambda cpus: "N/A" if cpus == NO_VAL16 else str(cpus))),
    JobField("boards_per_node", squeue=Column("S:C:T", "z", _sockets_cores_threads, words="sct",
            order=_by_shape),
        show=also("ReqB:S:C:T", _boards_and_all)),
    JobField("boards_per_node.boards_per_node", squeue=Column("BOARDS_PER_NODE")),
    JobField("boards_per_node.sockets_per_board", squeue=Column("SOCKETS_PER_BOARD", write=or_na16, words="sperboard")),
    JobField("boards_per_node.cores_per_socket", "cores_per_socket", option=takes("cores_per_socket"), read=count,
        update=Update("ReqC[ores]", count),
        squeue=Column("CORES_PER_SOCKET", "I", star, words="cores", order=True)),
    JobField("boards_per_node.threads_per_core", "threads_per_core",
        option=takes("threads_per_core", variable="SBATCH_THREADS_PER_CORE"), read=count,
        update=Update("ReqT[hreads]", count),
        squeue=Column("THREADS_PER_CORE", "J", star, words="threads", order=True)),
    JobField("tres_alloc_str",
        squeue=Column("TRES_ALLOC", words="tres-alloc tres",
            text=lambda job, view: job.tres_alloc_str or job.tres_req_str or "N/A"),
        show=line("TRES", text=lambda job, view: plain(job.tres_alloc_str or job.tres_req_str))),
    JobField("boards_per_node.sockets_per_node", "sockets_per_node", option=takes("sockets_per_node"), read=count,
        update=Update("ReqS[ockets]", count),
        squeue=Column("SOCKETS_PER_NODE", "H", star, words="sockets", order=True),
        show=line("Socks/Node", star)),
    JobField("ntasks_per_node", option=takes("ntasks_per_node", "", "ntasks-per-node", "tasks-per-node"), read=count,
        update=Update("Ta[sksPerNode]", count),
        squeue=Column("NTASKS_PER_NODE", write=or_na16, words="ntpernode"),
        show=also("NtasksPerN:B:S:C", text=_tasks_per)),
    JobField("boards_per_node.ntasks_per_board", squeue=Column("NTASKS_PER_BOARD", write=or_na16, words="ntperboard")),
    JobField("boards_per_node.ntasks_per_socket", "ntasks_per_socket", option=takes("ntasks_per_socket"), read=count,
        squeue=Column("NTASKS_PER_SOCKET", write=or_na16, words="ntpersocket")),
    JobField("boards_per_node.ntasks_per_core", "ntasks_per_core", option=takes("ntasks_per_core"), read=count,
        squeue=Column("NTASKS_PER_CORE", write=or_na16, words="ntpercore")),
    JobField("core_spec", option=takes("core_spec", "S", variable="SBATCH_CORE_SPEC"), read=count_from_0,
        update=Update("Core[Spec]", count_from_0),
        squeue=Column("CORE_SPEC", "X", _core_spec),
        show=also("", text=_core_spec_part)),
    JobField("core_spec", option=takes("thread_spec", variable="SBATCH_THREAD_SPEC"),
        read=_threads, update=Update("Thre[adSpec]", _threads)),
    JobField("job_resrcs", show=line("", text=allocated_lines)),
    JobField("pn_min_cpus", option=takes("mincpus"), put=put_counts, update=Update("MinC[PUsNode]", count_from_0),
        squeue=Column("MIN_CPUS", "c", text=_least("pn_min_cpus"), order=True),
        show=line("MinCPUsNode")),
    JobField("pn_min_memory", option=takes("mem", variable="SBATCH_MEM_PER_NODE"), read=mebibytes,
        update=Update("MinMemoryN[ode]", mebibytes),
        squeue=Column("MIN_MEMORY", "m", text=_least("pn_min_memory", "M"),
            order=lambda job, view: job.pn_min_memory & ~MEM_PER_CPU),
        show=also("", text=_memory_part)),
    JobField("pn_min_memory", option=takes("mem_per_cpu", variable="SBATCH_MEM_PER_CPU"),
        read=lambda given, now_s: mebibytes(given, now_s) | MEM_PER_CPU,
        update=Update("MinMemoryC[PU]", lambda given, now_s: mebibytes(given, now_s) | MEM_PER_CPU)),
    JobField("pn_min_tmp_disk", option=takes("tmp", never_empty=True), read=if_any(mebibytes),
        update=Update("MinTm[pDiskNode]", count_from_0),
        squeue=Column("MIN_TMP_DISK", "d", text=_least("pn_min_tmp_disk", "M"), order=True),
        show=also("MinTmpDiskNode", memory)),
    JobField("features", option=takes("constraint", "C", variable="SBATCH_CONSTRAINT"), update=Update("F[eatures]"),
        squeue=Column("FEATURES", "f", words="feature", order=True), show=line("Features")),
    JobField("delay_boot", option=takes("delay_boot", variable="SBATCH_DELAY_BOOT"),
        read=_boot_delay, update=Update("Delay[Boot]", _boot_delay),
        squeue=Column("DELAY_BOOT", write=span), show=also("DelayBoot", full_span)),
    JobField("cluster_features", option=takes("cluster_constraint", variable="SBATCH_CLUSTER_CONSTRAINT"),
        update=Update("ClusterF[eatures]"),
        squeue=Column("CLUSTER_FEATURES", words="clusterfeature"), show=only("ClusterFeatures")),
    JobField("prefer", option=takes("prefer"), update=Update("Pre[fer]"),
        squeue=Column("PREFER"), show=only("Prefer")),
    JobField("resv_name", "reservation", option=takes("reservation", variable="SBATCH_RESERVATION"),
        update=Update("Res[ervationName]"),
        squeue=Column("RESERVATION", "v", order=True), show=only("Reservation")),
    JobField("shared", option=flag("oversubscribe", "s", "oversubscribe", "share"), read=always(int(JobShared.OK)),
        update=Update("Ov[erSubscribe] Sh[ared]", _shared),
        squeue=Column("OVER_SUBSCRIBE", "h", jobs.share_word, order=True),
        show=line("OverSubscribe", jobs.share_word)),
    JobField("shared", option=maybe("exclusive", variable="SBATCH_EXCLUSIVE"), read=_exclusive,
        squeue=Column("EXCLUSIVE", write=_exclusive_word)),
    JobField("contiguous", option=flag("contiguous"), read=always(1), update=Update("Con[tiguous]", yes),
        squeue=Column("CONTIGUOUS", "O", order=True), show=also("Contiguous")),
    JobField("licenses", option=takes("licenses", "L"), update=Update("L[icenses]"),
        squeue=Column("LICENSES", "W"), show=also("Licenses")),
    JobField("licenses_allocated", squeue=Column("LICENSES_ALLOC", since=Version.V25_05)),
    JobField("segment_size",
        squeue=Column("SEGMENT_SIZE", write=lambda size: str(size or "N/A"), since=Version.V25_05)),
    JobField("network", option=takes("network", variable="SBATCH_NETWORK"),
        squeue=Column("NETWORK"), show=also("Network")),
    JobField(asked="overcommit", option=flag("overcommit", "O", variable="SBATCH_OVERCOMMIT"), read=always(1)),
)  # fmt: skip

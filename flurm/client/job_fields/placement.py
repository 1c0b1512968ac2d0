"""Job fields for the partition and the required, excluded and allocated nodes."""

from flurm.client import jobs
from flurm.client.hostfiles import read_hostfile
from flurm.client.job_fields.formatters import or_empty, or_none, str_or_null
from flurm.client.job_fields.parsers import nonempty_text, skip_empty
from flurm.client.job_fields.schema import Column, JobField, Update, line_if_set, new_line, same_line
from flurm.client.options import with_arg
from protocol.constants import JobFlag
from protocol.hostlist import expand, fold
from protocol.messages.job_info import JobInfo


def _normalize_hostlist(value: str, now_s: float) -> str:
    """Rewrite a node list in compact hostlist form, such as `n1,n2` as `n[1-2]`."""
    return fold(expand(value))


def _read_nodefile(path: str, now_s: float) -> str:
    """Return the nodes in a `--nodefile` file as a compact hostlist. Raises CommandError."""
    return _normalize_hostlist(read_hostfile(path, "sbatch", "--nodefile"), now_s)


def _format_siblings(job: JobInfo) -> str | None:
    """Format a job's federation origin and siblings for scontrol, or return None if it has none."""
    if not job.fed_siblings_viable and not job.fed_siblings_active:
        return None
    viable, active = str_or_null(job.fed_siblings_viable_str), str_or_null(job.fed_siblings_active_str)
    return f"FedOrigin={str_or_null(job.fed_origin_str)} FedViableSiblings={viable} FedActiveSiblings={active}"


FIELDS = (
    JobField("partition", option=with_arg("partition", "p", env_var="SBATCH_PARTITION"),
        default_flag=JobFlag.USE_DEFAULT_PART, parse=nonempty_text, update=Update("Pa[rtition]"),
        squeue=Column("PARTITION", "P", sort_key=True), show=new_line("Partition")),
    JobField("alloc_node", squeue=Column("ALLOC_NODES"),
        show=same_line("", text=lambda job, view: f"AllocNode:Sid={str_or_null(job.alloc_node)}:{job.alloc_sid}")),
    JobField("alloc_sid", squeue=Column("ALLOC_SID")),
    JobField("req_nodes", option=with_arg("nodelist", "w"), parse=skip_empty(_normalize_hostlist),
        update=Update("ReqNodeL[ist] NodeList"),
        squeue=Column("REQ_NODES", "n", or_empty, sort_key=True, truncation="heading"), show=new_line("ReqNodeList")),
    JobField("req_nodes", option=with_arg("nodefile", "F", never_empty=True), parse=skip_empty(_read_nodefile)),
    JobField("exc_nodes", option=with_arg("exclude", "x"), update=Update("Exc[NodeList]"),
        squeue=Column("EXC_NODES", "x", or_empty, truncation="heading"), show=same_line("ExcNodeList")),
    JobField("nodes",
        squeue=Column("NODELIST", "N", or_empty, sort_key=lambda job, view: jobs.first_node_sort_key(job.nodes),
            truncation="nothing"),
        show=new_line("NodeList", or_empty)),
    JobField(squeue=Column("NODELIST(REASON)", "R", jobs.reason_or_nodes, names="reasonlist", truncation="reason",
        reads=f"job_state nodes {jobs.REASON_READS}")),
    JobField("sched_nodes", squeue=Column("SCHEDNODES", "Y", truncation="nothing"),
        show=same_line("SchedNodeList", or_none)),
    JobField("batch_features", option=with_arg("batch", env_var="SBATCH_BATCH", never_empty=True),
        show=line_if_set("BatchFeatures")),
    JobField("batch_host", show=line_if_set("BatchHost"),
        squeue=Column("EXEC_HOST", "B", names="batchhost", sort_key=True,
            text=lambda job, view: (job.batch_host if job.batch_flag else job.alloc_node) or "n/a",
            reads="batch_host batch_flag alloc_node")),
    JobField(show=new_line("", text=lambda job, view: _format_siblings(job))),
)  # fmt: skip

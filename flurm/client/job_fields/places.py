"""Where the job may run, and where it does: its partition and nodes."""

from __future__ import annotations

from flurm.client import jobs
from flurm.client.hostfiles import names_in
from flurm.client.job_fields.reading import if_any, text
from flurm.client.job_fields.row import Column, JobField, Update, also, line, only
from flurm.client.job_fields.writing import or_empty, or_none, plain
from flurm.client.options import takes
from protocol.constants import JobFlag
from protocol.hostlist import expand, fold
from protocol.messages import JobInfo

__all__ = ["FIELDS"]


def _folded(given: str, now_s: float) -> str:
    return fold(expand(given))


def _nodes_in_file(given: str, now_s: float) -> str:
    return _folded(names_in(given, "sbatch", "--nodefile"), now_s)


def _siblings(job: JobInfo) -> str | None:
    if not job.fed_siblings_viable and not job.fed_siblings_active:
        return None
    viable, active = plain(job.fed_siblings_viable_str), plain(job.fed_siblings_active_str)
    return f"FedOrigin={plain(job.fed_origin_str)} FedViableSiblings={viable} FedActiveSiblings={active}"


FIELDS = (
    JobField("partition", option=takes("partition", "p", variable="SBATCH_PARTITION"), unasked=JobFlag.USE_DEFAULT_PART,
        read=text, update=Update("Pa[rtition]"),
        squeue=Column("PARTITION", "P", order=True), show=line("Partition")),
    JobField("alloc_node", squeue=Column("ALLOC_NODES"),
        show=also("", text=lambda job, view: f"AllocNode:Sid={plain(job.alloc_node)}:{job.alloc_sid}")),
    JobField("alloc_sid", squeue=Column("ALLOC_SID")),
    JobField("req_nodes", option=takes("nodelist", "w"), read=if_any(_folded), update=Update("ReqNodeL[ist] NodeList"),
        squeue=Column("REQ_NODES", "n", or_empty, order=True, cut="heading"),
        show=line("ReqNodeList")),
    JobField("req_nodes", option=takes("nodefile", "F", never_empty=True), read=if_any(_nodes_in_file)),
    JobField("exc_nodes", option=takes("exclude", "x"), update=Update("Exc[NodeList]"),
        squeue=Column("EXC_NODES", "x", or_empty, cut="heading"), show=also("ExcNodeList")),
    JobField("nodes",
        squeue=Column("NODELIST", "N", or_empty, order=lambda job, view: jobs.first_node(job.nodes), cut="nothing"),
        show=line("NodeList", or_empty)),
    JobField(squeue=Column("NODELIST(REASON)", "R", jobs.reason_or_nodes, words="reasonlist", cut="reason")),
    JobField("sched_nodes", squeue=Column("SCHEDNODES", "Y", cut="nothing"), show=also("SchedNodeList", or_none)),
    JobField("batch_features", option=takes("batch", variable="SBATCH_BATCH", never_empty=True),
        show=only("BatchFeatures")),
    JobField("batch_host", show=only("BatchHost"), squeue=Column("EXEC_HOST", "B", words="batchhost", order=True,
        text=lambda job, view: (job.batch_host if job.batch_flag else job.alloc_node) or "n/a")),
    JobField(show=line("", text=lambda job, view: _siblings(job))),
)  # fmt: skip

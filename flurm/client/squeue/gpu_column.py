"""The GPUS column that `flurm queue` adds to squeue's formats on a terminal."""

import re

from flurm.client.format_strings import Column, FormatField
from flurm.client.job_fields.gpus import count_gpus
from flurm.util.batches import map_distinct
from protocol.constants import NO_VAL
from protocol.messages.job_info import JobInfo

GPU_READS = (
    "tres_alloc_str",
    "tres_req_str",
    "tres_per_job",
    "tres_per_node",
    "tres_per_task",
    "num_tasks",
    "num_nodes",
)
"""The attributes that `count_job_gpus` reads."""


def with_gpu_column(columns: list[Column], jobs: list[JobInfo]) -> list[Column]:
    """Insert the column before the last one, unless no job has GPUs."""
    if not any(map_distinct(count_job_gpus, jobs, GPU_READS)):
        return columns
    field = FormatField("GPUS", lambda job, _: str(count_job_gpus(job) or "-"), "heading", reads=GPU_READS)
    return [*columns[:-1], Column(field, 4, right=True, suffix=" "), columns[-1]]


def count_job_gpus(job: JobInfo) -> float:
    """Return the GPUs that a job holds or requests. Its TRES have them only if accounting tracks gres/gpu."""
    tres = job.tres_alloc_str or job.tres_req_str or ""
    if "gpu" in tres and (match := re.search(r"(?:^|,)gres/gpu=(\d+)", tres)):
        return int(match[1])
    if "gpu" in tres and (match := re.search(r"(?:^|,)gres/milligpu=(\d+)", tres)):
        return int(match[1]) / 1000
    if not (job.tres_per_job or job.tres_per_node or job.tres_per_task):
        return 0
    tasks = 1 if job.num_tasks == NO_VAL else job.num_tasks
    per_unit = (job.tres_per_job, 1), (job.tres_per_node, job.num_nodes), (job.tres_per_task, tasks)
    return max(_count_in(text) * max(1, units) for text, units in per_unit)


def _count_in(tres: str | None) -> int:
    return count_gpus(",".join(re.findall(r"(?:^|,)gres[:/](gpu(?:[:=][^,]*)?)(?=,|$)", tres or "")).replace("=", ":"))

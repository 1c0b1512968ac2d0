"""What a command can tell of the job that it runs in, so that `flurm.config.nearby` leads it to that job's cluster."""

import os
import re
from pathlib import Path

__all__ = ["cluster_named_in", "has_started", "is_in_a_job", "is_jobs_cluster", "started_in"]

_NAME = re.compile(r'^\s*ClusterName\s*=\s*"?([^\s#"]+)', re.I | re.M)


def is_in_a_job() -> bool:
    """On a node, or in the shell of salloc; not where SLURM_JOB_ID was set by hand."""
    is_given = os.environ.get("SLURMD_NODENAME") or os.environ.get("SLURM_CLUSTER_NAME")
    return bool(is_given) and _job().isdecimal()


def started_in() -> str:
    """The last line of the slurm.conf that a controller leaves; none outside of a job."""
    return f"# Started in job {_job()}.\n" if is_in_a_job() else ""


def has_started(slurm_conf: str) -> bool:
    """Whether this job has started the controller that left the file."""
    return is_in_a_job() and started_in() in _text_of(slurm_conf)


def is_jobs_cluster(slurm_conf: str) -> bool | None:
    """Whether the file has the name of this job's cluster; None where it tells none."""
    name = cluster_named_in(slurm_conf)
    return name.lower() == os.environ.get("SLURM_CLUSTER_NAME", "").lower() if name else None


def cluster_named_in(slurm_conf: str) -> str | None:
    """The file's ClusterName; None where it tells none, or cannot be read."""
    found = _NAME.search(_text_of(slurm_conf))
    return found[1] if found else None


def _job() -> str:
    return os.environ.get("SLURM_JOB_ID") or os.environ.get("SLURM_JOBID", "")


def _text_of(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""

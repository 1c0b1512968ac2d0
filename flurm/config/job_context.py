"""Detects the job in which a command runs, so that cluster discovery selects that job's cluster."""

import os
import re
from pathlib import Path

_CLUSTER_NAME = re.compile(r'^\s*ClusterName\s*=\s*"?([^\s#"]+)', re.I | re.M)


def is_inside_job() -> bool:
    """Return whether this process runs in a job or salloc shell. SLURM_JOB_ID alone does not count."""
    job_context = os.environ.get("SLURMD_NODENAME") or os.environ.get("SLURM_CLUSTER_NAME")
    return bool(job_context) and _job_id_from_env().isdecimal()


def started_in_job_comment() -> str:
    """Return the comment that ends a controller's generated slurm.conf and names the job that started it.

    The result is empty outside a job.
    """
    return f"# Started in job {_job_id_from_env()}.\n" if is_inside_job() else ""


def was_started_by_current_job(slurm_conf: str) -> bool:
    """Return whether the current job started the controller that wrote this slurm.conf."""
    return is_inside_job() and started_in_job_comment() in _read_text_or_empty(slurm_conf)


def is_current_job_cluster(slurm_conf: str) -> bool | None:
    """Return whether a slurm.conf names the current job's cluster, or None if it has no ClusterName."""
    name = read_cluster_name(slurm_conf)
    return name.lower() == os.environ.get("SLURM_CLUSTER_NAME", "").lower() if name else None


def read_cluster_name(slurm_conf: str) -> str | None:
    """Return the ClusterName in a slurm.conf, or None if it has none or cannot be read."""
    match = _CLUSTER_NAME.search(_read_text_or_empty(slurm_conf))
    return match[1] if match else None


def _job_id_from_env() -> str:
    """Return $SLURM_JOB_ID, else $SLURM_JOBID, else an empty string."""
    return os.environ.get("SLURM_JOB_ID") or os.environ.get("SLURM_JOBID", "")


def _read_text_or_empty(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""

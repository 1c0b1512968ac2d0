"""Telling a job's nodes under which paths its variables may name the live project (`flurm.node.snapshot_paths`)."""

import os
from pathlib import Path

from flurm.client.job_variables import set_variables
from protocol.job_directory import ROOTS_VARIABLE
from protocol.job_variables import parse_environment
from protocol.messages.job_submit import JobDescription


def record_roots(job: JobDescription, root: Path) -> None:
    """Record the directory of a job's snapshot, with the other names that the submitter's shell has for it."""
    variables, roots = parse_environment(job.environment), [str(root)]
    # Links such as /home -> /data/home give it a second name, which the nodes may be unable to resolve.
    named = (Path(path) for path in (os.environ.get("PWD", ""), *variables.get("PYTHONPATH", "").split(":")))
    aliases = (each for path in named if path.is_absolute() for each in (path, *path.parents))
    roots += [str(alias) for alias in aliases if os.path.realpath(alias) == str(root)]
    if os.path.realpath(os.environ.get("FLURM_JOB_DIR", "/")) == str(root):  # It is itself a snapshot of a project.
        roots += os.environ.get(ROOTS_VARIABLE, "").splitlines()
    set_variables(job, {ROOTS_VARIABLE: "\n".join(dict.fromkeys(roots))})

"""The table of job fields: what FLURM's own clients know about a job, one row for each thing.

sbatch's options and variables, the keys of `scontrol update`, squeue's letters and words and the lines of
`scontrol show job` are all derived from it. Rows stand by subject, and in the order of `scontrol show job`.
"""

from __future__ import annotations

from flurm.client.job_fields import course, files, identity, layout, mail, places, resources, sizes

__all__ = ["JOB_FIELDS"]

JOB_FIELDS = (
    *identity.FIELDS,
    *course.FIELDS,
    *places.FIELDS,
    *sizes.FIELDS,
    *files.FIELDS,
    *layout.FIELDS,
    *resources.FIELDS,
    *mail.FIELDS,
    files.CONTAINER,
)

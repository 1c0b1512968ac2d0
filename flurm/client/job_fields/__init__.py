"""The job field table, which declares each job attribute once for all client commands.

sbatch's options and variables, the keys of `scontrol update`, squeue's format fields and the lines of `scontrol show
job` are derived from it. Rows are grouped by subject, in the order of `scontrol show job`. Start with
`flurm.client.job_fields.row`, which defines a row.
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

"""The job field table, which declares each job attribute once for all client commands.

sbatch's options and variables, the keys of `scontrol update`, squeue's format fields and the lines of `scontrol show
job` are derived from it. Rows are grouped by subject, in the order of `scontrol show job`. Start with
`flurm.client.job_fields.schema`, which defines a row.

The import rules of `flurm.client` apply here too.
"""

from flurm.client.job_fields import execution, identity, mail, placement, sizes, task_layout, times, tres

__all__ = ["JOB_FIELDS"]

JOB_FIELDS = (
    *identity.FIELDS,
    *times.FIELDS,
    *placement.FIELDS,
    *sizes.FIELDS,
    *execution.FIELDS,
    *task_layout.FIELDS,
    *tres.FIELDS,
    *mail.FIELDS,
    execution.CONTAINER,
)

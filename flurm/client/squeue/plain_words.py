"""The reasons in plain words and the unknown start times that `flurm queue` gives squeue's formats."""

from flurm.client import jobs
from flurm.client.format_strings import Column, FormatField
from flurm.client.job_fields.schema import FormatContext
from protocol.messages.job_info import JobInfo

_REASON_READS = ("job_state", "nodes", "exit_code", *jobs.REASON_READS.split())
_START_READS = ("job_state", "start_time", "eligible_time", "sched_nodes")
PLAIN_READS = (*_REASON_READS, *_START_READS, "time_limit")
"""The job attributes that this module reads."""


def with_plain_words(columns: list[Column], records: list[JobInfo]) -> list[Column]:
    """Replace the columns that have codes or estimates. `records` includes the jobs that are not listed."""

    def replace(field: FormatField) -> FormatField:
        if field.header == "START_TIME":
            return _with_unknown_starts(field, records)
        return (
            field._replace(text=_reason_or_nodes, reads=_REASON_READS) if field.header == "NODELIST(REASON)" else field
        )

    return [column._replace(field=replace(column.field)) if column.field else column for column in columns]


def _reason_or_nodes(job: JobInfo, _: FormatContext) -> str:
    if not (text := jobs.reason_or_nodes(job)).startswith("("):
        return text
    if jobs.is_pending(job):
        from flurm.slurm.reason_phrases import describe_reason  # Slow to import.

        return f"({describe_reason(jobs.format_reason(job))})"
    from flurm.client.history.report import describe_end

    return f"({job.state_desc or describe_end(jobs.base_state(job), job.exit_code)})"


def _with_unknown_starts(field: FormatField, records: list[JobInfo]) -> FormatField:
    from flurm.client.forecasts import has_unknown_start, list_open_runs

    open_runs = list_open_runs(records)
    return field._replace(
        text=lambda job, view: "unknown" if has_unknown_start(job, open_runs) else field.text(job, view),
        reads=_START_READS,
    )

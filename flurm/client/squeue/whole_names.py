"""The wider name columns that `flurm queue` gives squeue's formats on a terminal."""

from flurm.client.format_strings import Column, FormatField
from flurm.client.job_fields.schema import FormatContext
from protocol.messages.job_info import JobInfo

MAX_WIDTH = 40
"""A longer name shifts the rest of its own line, so that one job cannot widen all lines."""
_HEADERS = ("PARTITION", "NAME", "USER")


def with_whole_names(columns: list[Column], jobs: list[JobInfo], view: FormatContext) -> list[Column]:
    """Widen the columns of partition, job and user names to fit the jobs, and stop truncating them."""

    def widen(column: Column, field: FormatField) -> Column:
        lengths = (min(MAX_WIDTH, len(text or "")) for text in set(field.texts(jobs, view)))
        return column._replace(field=field._replace(truncation="nothing"), width=max([column.width, *lengths]))

    return [widen(item, item.field) if item.field and item.field.header in _HEADERS else item for item in columns]

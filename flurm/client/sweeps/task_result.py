"""A row of the table of results. The Python API imports it without the slow modules that fill it."""

from typing import NamedTuple


class TaskResult(NamedTuple):
    """A row of `flurm results`, from `Job.results`.

    Attributes:
        task: The ID of the job or array task, such as `"12_3"`. For a task that was retried, it is the latest retry.
        state: Slurm's name of its state, such as `"COMPLETED"`.
        parameters: The values that a sweep has given it.
        metrics: The values in its `metrics.json`, and the last ones in its `metrics.jsonl`.
        note: Why metrics are missing or may be out of date, or `""`.
    """

    task: str
    state: str
    parameters: dict[str, str]
    metrics: dict[str, str | int | float | bool | None]
    note: str

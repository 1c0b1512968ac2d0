"""A job's dependencies in words, with links to the other jobs."""

from typing import NamedTuple

from flurm.core.records.dependency_index import SINGLETON
from flurm.core.records.jobs import Dependency, Job

MAX_SHOWN = 100
_CONDITIONS = {
    "after": "has started",
    "afterany": "has ended",
    "afterok": "has succeeded",
    "afternotok": "has failed",
    "aftercorr": "has completed the task with this number",
    "afterburstbuffer": "has ended and staged out its files",
    "expand": "is running",
}
_OUTCOMES = {"fulfilled": "it has", "failed": "that can no longer happen"}


class DependencyRow(NamedTuple):
    """One condition, as in "job 12" "has succeeded". `outcome` is "" while it is open."""

    subject: str
    url: str
    condition: str
    outcome: str
    is_alternative: bool


def describe_dependencies(job: Job) -> list[DependencyRow]:
    """Return the first `MAX_SHOWN` of a job's dependencies, the open and failed ones first."""
    ordered = sorted(job.dependencies, key=lambda dependency: dependency.state == "fulfilled")
    return [_describe(dependency) for dependency in ordered[:MAX_SHOWN]]


def _describe(dependency: Dependency) -> DependencyRow:
    outcome = _OUTCOMES.get(dependency.state, "")
    if dependency.kind == SINGLETON:
        return DependencyRow("each earlier job of this name", "", "has ended", outcome, dependency.any_of)
    name = str(dependency.job_id) if dependency.task_id is None else f"{dependency.job_id}_{dependency.task_id}"
    subject, url = (f"array {name}", f"/arrays/{name}") if dependency.whole_array else (f"job {name}", f"/jobs/{name}")
    delay = f", plus {dependency.delay_min} min" if dependency.delay_min else ""
    return DependencyRow(subject, url, _CONDITIONS[dependency.kind] + delay, outcome, dependency.any_of)

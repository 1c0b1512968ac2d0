"""Licenses that a job requests for each task, as in `--tres-per-task=license/a=2`.

As in Slurm, the totals are appended to the job's license list: with `-n2 -L b`, the list becomes `b,a=4`. Scheduling,
limits and accounting therefore read only `JobSpec.licenses`. A job without a task count has one task per requested
node.
"""

from collections.abc import Collection

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import parse_gres_count
from flurm.core.records.jobs import JobSpec

PREFIXES = ("license/", "license:")
"""The current and the older spelling of a license in a TRES string."""


def parse(tres_per_task: str | None) -> dict[str, int]:
    """Return the license counts per task by name, without those that are zero or malformed."""
    counts: dict[str, int] = {}
    for item in (tres_per_task or "").split(","):
        if item.startswith(PREFIXES):
            name, _, text = item[len(PREFIXES[0]) :].replace("=", ":").partition(":")
            if count := parse_gres_count(text or "1"):
                counts[name] = counts.get(name, 0) + count
    return counts


def with_totals(spec: JobSpec) -> JobSpec:
    """Return the spec with the licenses of all its tasks appended to its license list."""
    totals = _totals(spec)
    return spec.with_(licenses=",".join(filter(None, [spec.licenses, *totals]))) if totals else spec


def without_totals(spec: JobSpec) -> str | None:
    """Return a job's license list without the items that `with_totals` appended."""
    items = (spec.licenses or "").split(",")
    for name in reversed(parse(spec.tres_per_task)):
        if items and items[-1].startswith(f"{name}="):
            items.pop()
    return ",".join(items) or None


@versioned
def recompute_totals(cluster: Cluster, old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Replace the totals in a pending job's license list if an update changed its tasks or their licenses."""
    if _totals(old) == _totals(spec):
        return spec
    return with_totals(spec.with_(licenses=without_totals(spec if "licenses" in changed else old)))


def _totals(spec: JobSpec) -> list[str]:
    """Return a `name=count` item for each license that the job requests per task."""
    tasks = spec.num_tasks or spec.min_nodes
    return [f"{name}={count * tasks}" for name, count in parse(spec.tres_per_task).items()]

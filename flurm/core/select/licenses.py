"""License parsing and accounting (slurm.conf(5) Licenses, sbatch(1) --licenses).

The syntax is `name[:count],...`, where `=` may replace `:` and `;` may replace `,`. The default count is 1, and
repeated names add up. A job holds its licenses from start to end, but not while completing. Usage is always derived
from the jobs, so it cannot become inconsistent.

A job may instead list alternatives, as in `a:2|b`. They are tried in order, and the job runs with the first that is
possible. `JobSpec.license_choice` keeps the full list for the next run.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice, product

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Row, SharedResource
from flurm.core.records.resources import Resources

MAX_COMBINATIONS = 64
"""The maximum number of license combinations to try over all components of a job."""
_LICENSE_ITEM = re.compile(r"([^\s:=*|,]+)(?:[:=](\d{1,9}))?")
_ABSOLUTE = 1
_HOLDING = (JobState.RUNNING, JobState.SUSPENDED)


def parse(text: str | None) -> dict[str, int]:
    """Parse a license list into counts by name, in order. Raises ValueError if it is malformed."""
    counts: dict[str, int] = {}
    for part in (text or "").replace(";", ",").split(","):
        if not part.strip():
            continue
        match = _LICENSE_ITEM.fullmatch(part.strip())
        if match is None:
            raise ValueError(f"expected NAME:COUNT, found {part.strip()!r}")
        counts[match[1]] = counts.get(match[1], 0) + int(match[2] or 1)
    return counts


def requested(text: str | None) -> Resources:
    """Return the license counts in a request.

    Unresolved alternatives or malformed text count as one license that does not exist.
    """
    try:
        return Resources.from_counts(parse(text))
    except ValueError:
        return Resources.from_counts({str(text): 1})


def alternatives(text: str | None) -> list[str | None]:
    """Split `a|b` into its alternatives, in order of preference. A list of licenses is never split."""
    if not text or "|" not in text or "," in text or ";" in text:
        return [text]
    return [*dict.fromkeys(filter(None, map(str.strip, text.split("|"))))] or [text]


def combinations(specs: Iterable[JobSpec]) -> Iterator[tuple[JobSpec, ...]]:
    """Yield the specs of a job's components with each combination of their license alternatives."""
    options = [[with_choice(spec, text) for text in alternatives(spec.licenses)[:MAX_COMBINATIONS]] for spec in specs]
    return islice(product(*options), MAX_COMBINATIONS)


def with_choice(spec: JobSpec, text: str | None) -> JobSpec:
    """Return the spec with one license alternative selected and the original request saved."""
    return spec if text == spec.licenses else spec.with_(licenses=text, license_choice=spec.licenses)


def without_choice(spec: JobSpec) -> JobSpec:
    """Return the spec with its original license alternatives restored."""
    return spec.with_(licenses=spec.license_choice, license_choice=None) if spec.license_choice else spec


def join_requests(specs: Iterable[JobSpec]) -> str:
    """Join the licenses of several specs, whose alternatives must be resolved, into one list."""
    return ",".join(spec.licenses or "" for spec in specs)


def are_valid(request: str | None, available: str | None, *, ignore_counts: bool = False) -> bool:
    """Return whether all requested licenses are configured and, unless ignored, in sufficient numbers."""
    try:
        options, total = [*map(parse, alternatives(request))], parse(available)
    except ValueError:
        return False
    counts = (item for option in options for item in option.items())
    fit = all(name in total and (ignore_counts or count <= total[name]) for name, count in counts)
    return fit and len(options) <= MAX_COMBINATIONS


def may_request(cluster: Cluster, text: str | None) -> bool:
    """Return whether a job may request these licenses. allow_zero_lic permits more than currently exist."""
    return are_valid(text, configured(cluster), ignore_counts=cluster.settings.takes_any_license_count)


def remote_counts(cluster: Cluster) -> dict[str, int]:
    """Return this cluster's allowed count of each remote license (`sacctmgr add resource`)."""
    cluster_name, counts = ascii_lower(cluster.settings.cluster_name), {}
    for name, row in sorted(cluster.registry.resources.items()):
        if not row.deleted and cluster_name in row.allowed and _LICENSE_ITEM.fullmatch(f"{name}:{row.count}"):
            counts[name] = (
                row.allowed[cluster_name] if row.flags & _ABSOLUTE else row.count * row.allowed[cluster_name] // 100
            )
    return counts


def configured(cluster: Cluster) -> str:
    """Return all local and remote licenses of the cluster as one license list."""
    return ",".join(
        filter(None, [cluster.settings.licenses, *(f"{name}:{n}" for name, n in remote_counts(cluster).items())])
    )


def used(cluster: Cluster, reservation: str | None = None) -> Resources:
    """Return the licenses held by all jobs, or only by those in one reservation."""
    jobs = (job for job in map(cluster.jobs.__getitem__, cluster.active) if reservation in (None, job.spec.reservation))
    held = Counter[str]()
    for text, job_count in Counter(
        job.spec.licenses for job in jobs if job.spec.licenses and job.state in _HOLDING
    ).items():
        held.update({name: count * job_count for name, count in requested(text).counts})
    return Resources.from_counts(held)


def free(cluster: Cluster) -> Resources:
    """Return the unused license counts, which can be negative after a count was lowered."""
    totals = {name: count - cluster.license_deficits.get(name, 0) for name, count in parse(configured(cluster)).items()}
    return Resources.from_counts(totals) - used(cluster)


def with_deficits(cluster: Cluster, changed: Iterable[Row]) -> Cluster:
    """Update how much of each remote license is in use elsewhere, for the changed accounting rows.

    This deficit is the server's usage (LastConsumed) beyond other clusters' shares and this cluster's jobs. That amount
    is unavailable until the next update.
    """
    deficits = cluster.license_deficits
    for row in (item for item in changed if isinstance(item, SharedResource)):
        allowed = remote_counts(cluster).get(row.name, 0)
        missing = min(allowed, row.last_consumed - max(0, row.count - allowed) - used(cluster).count(row.name))
        if missing > 0:
            deficits = deficits.set(row.name, missing)
        elif row.name in deficits:
            deficits = deficits.delete(row.name)
    return cluster.with_(license_deficits=deficits)

"""Licenses: counts that the configuration names and running jobs hold (slurm.conf(5) Licenses, sbatch(1) --licenses).

A text is `name[:count],...`, `=` standing for `:` and `;` for `,` as well; no count is one, and what is named twice
adds up. A job holds what it asks for from its start until its end; while it completes, others may have it. Texts are
the state, and who holds what follows from the jobs, so nothing here can get out of step.

A job may leave a choice instead, `a:2|b`. It is tried as a job that asks for the one, then for the other, and runs as
the first that may: only its `license_choice` remembers the rest, for the next run.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice, product

from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import Row, SharedResource
from flurm.core.records.resources import Resources

MOST_WAYS = 64
"""So many choices are tried for all parts of a job together."""
_ONE = re.compile(r"([^\s:=*|,]+)(?:[:=](\d{1,9}))?")
_ABSOLUTE = 1
_HOLDING = (JobState.RUNNING, JobState.SUSPENDED)


def parse(text: str | None) -> dict[str, int]:
    """Name -> count, in the order of the text. Raises ValueError for what is no list of licenses."""
    found: dict[str, int] = {}
    for part in (text or "").replace(";", ",").split(","):
        if not part.strip():
            continue
        one = _ONE.fullmatch(part.strip())
        if one is None:
            raise ValueError(f"expected NAME:COUNT, found {part.strip()!r}")
        found[one[1]] = found.get(one[1], 0) + int(one[2] or 1)
    return found


def wanted(text: str | None) -> Resources:
    """What a job asks for; a choice that is still open, or what can not be read, stands for a license nobody has."""
    try:
        return Resources.counted(parse(text))
    except ValueError:
        return Resources.counted({str(text): 1})


def alternatives(text: str | None) -> list[str | None]:
    """The texts of which any one will do, the most wanted first. A choice is between single licenses, not lists."""
    if not text or "|" not in text or "," in text or ";" in text:
        return [text]
    return [*dict.fromkeys(filter(None, map(str.strip, text.split("|"))))] or [text]


def ways(specs: Iterable[JobSpec]) -> Iterator[tuple[JobSpec, ...]]:
    """The parts of a job, or its only one, with each outcome of their choices."""
    each = [[chosen(spec, text) for text in alternatives(spec.licenses)[:MOST_WAYS]] for spec in specs]
    return islice(product(*each), MOST_WAYS)


def chosen(spec: JobSpec, text: str | None) -> JobSpec:
    """With this one of its alternatives."""
    return spec if text == spec.licenses else spec.with_(licenses=text, license_choice=spec.licenses)


def as_asked(spec: JobSpec) -> JobSpec:
    """With its choice open again."""
    return spec.with_(licenses=spec.license_choice, license_choice=None) if spec.license_choice else spec


def of_all(specs: Iterable[JobSpec]) -> str:
    """What they ask for together, once they have chosen."""
    return ",".join(spec.licenses or "" for spec in specs)


def are_valid(asked: str | None, there: str | None, *, in_any_number: bool = False) -> bool:
    """Whether all that is asked for is configured, and in such numbers."""
    try:
        asked_for, total = [*map(parse, alternatives(asked))], parse(there)
    except ValueError:
        return False
    counts = (item for each in asked_for for item in each.items())
    fit = all(name in total and (in_any_number or count <= total[name]) for name, count in counts)
    return fit and len(asked_for) <= MOST_WAYS


def may_be_asked(cluster: Cluster, text: str | None) -> bool:
    """Whether a job may ask for these; under allow_zero_lic it may wait for more than there are now."""
    return are_valid(text, configured(cluster), in_any_number=cluster.settings.takes_any_license_count)


def remote(cluster: Cluster) -> dict[str, int]:
    """What the cluster is allowed of those that several share (sacctmgr add resource)."""
    here, found = lowered(cluster.settings.cluster_name), {}
    for name, row in sorted(cluster.registry.resources.items()):
        if not row.deleted and here in row.allowed and _ONE.fullmatch(f"{name}:{row.count}"):
            found[name] = row.allowed[here] if row.flags & _ABSOLUTE else row.count * row.allowed[here] // 100
    return found


def configured(cluster: Cluster) -> str:
    """All that there are, as a text."""
    return ",".join(filter(None, [cluster.settings.licenses, *(f"{name}:{n}" for name, n in remote(cluster).items())]))


def used(cluster: Cluster, reservation: str | None = None) -> Resources:
    """What jobs hold now, all or those of a reservation."""
    jobs = (job for job in map(cluster.jobs.__getitem__, cluster.active) if reservation in (None, job.spec.reservation))
    held = Counter[str]()
    for text, times in Counter(
        job.spec.licenses for job in jobs if job.spec.licenses and job.state in _HOLDING
    ).items():
        held.update({name: count * times for name, count in wanted(text).counts})
    return Resources.counted(held)


def free(cluster: Cluster) -> Resources:
    """What nobody holds; less than nothing where there was more once."""
    there = {name: count - cluster.license_deficits.get(name, 0) for name, count in parse(configured(cluster)).items()}
    return Resources.counted(there) - used(cluster)


def with_deficits(cluster: Cluster, changed: Iterable[Row]) -> Cluster:
    """The cluster once it has heard of these rows. What a server has given out (LastConsumed) beyond the shares of
    others and what jobs hold now is missing here, until it is counted again."""
    deficits = cluster.license_deficits
    for row in (each for each in changed if isinstance(each, SharedResource)):
        own = remote(cluster).get(row.name, 0)
        missing = min(own, row.last_consumed - max(0, row.count - own) - used(cluster).count(row.name))
        if missing > 0:
            deficits = deficits.set(row.name, missing)
        elif row.name in deficits:
            deficits = deficits.delete(row.name)
    return cluster.with_(license_deficits=deficits)

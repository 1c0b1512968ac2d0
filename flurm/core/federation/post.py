"""Letters for siblings. They are replicated, so whoever leads next sends what the last one may have sent already."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.letters import Amend, Letter, Line, Offer, Said
from flurm.core.records.ties import Membership, Tie

FULL = 10_000
"""A sibling for which so many letters wait gets none that it can do without."""
_NO_LINE = Line()
_A_SECOND = 24
"""Numbers go with the clock, by so many bits: they rise even where a cluster goes on from a backup, or from nothing."""


def federation_of(cluster: Cluster) -> Membership:
    """That of a cluster that is in one."""
    assert cluster.federation is not None
    return cluster.federation


def tie_of(job: Job) -> Tie:
    """That of a job that has one."""
    assert job.tie is not None
    return job.tie


def line_to(cluster: Cluster, sibling: int) -> Line:
    """The line to a sibling."""
    return cluster.lines.get(sibling, _NO_LINE)


def with_line(cluster: Cluster, sibling: int, **changes: object) -> Cluster:
    """The cluster with that line changed."""
    return cluster.with_(lines=cluster.lines.set(sibling, line_to(cluster, sibling).with_(**changes)))


def dated(cluster: Cluster, now_s: int) -> Cluster:
    """The cluster, about to write letters at this time."""
    return cluster.with_(last_letter=max(cluster.last_letter, now_s << _A_SECOND))


def send(cluster: Cluster, sibling: int, word: Said | Offer | Amend) -> Cluster:
    """Write a letter, whose number `last_letter` is then."""
    if sibling not in federation_of(cluster).members:
        return cluster
    place, number = line_to(cluster, sibling).end, cluster.last_letter + 1
    letters = cluster.letters.set(_key(sibling, place), Letter(number, word))
    return with_line(cluster.with_(letters=letters, last_letter=number), sibling, end=place + 1)


def is_full(cluster: Cluster, sibling: int) -> bool:
    """Whether FULL letters wait for it."""
    line = line_to(cluster, sibling)
    return line.end - line.first >= FULL


def waiting(cluster: Cluster, sibling: int, most: int = 1) -> list[Letter]:
    """The oldest letters for it."""
    line = line_to(cluster, sibling)
    return [cluster.letters[_key(sibling, place)] for place in range(line.first, min(line.end, line.first + most))]


def may_lack(cluster: Cluster, sibling: int, number: int) -> bool:
    """Whether a letter that was written up to this number still waits for it."""
    return any(letter.number <= number for letter in waiting(cluster, sibling))


def confirmed(cluster: Cluster, sibling: int, number: int) -> Cluster:
    """Forget its letters up to this one."""
    line, letters = line_to(cluster, sibling), cluster.letters.mutate()
    first = line.first
    while first < line.end and letters[_key(sibling, first)].number <= number:
        del letters[_key(sibling, first)]
        first += 1
    return with_line(cluster.with_(letters=letters.finish()), sibling, first=first, is_late=False)


def without_line(cluster: Cluster, sibling: int) -> Cluster:
    """Forget all about a line."""
    cluster = confirmed(cluster, sibling, cluster.last_letter)
    return cluster.with_(lines=cluster.lines.delete(sibling))


def _key(sibling: int, place: int) -> int:
    return place << 6 | sibling

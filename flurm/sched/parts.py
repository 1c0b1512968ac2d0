"""A heterogeneous job in a pass: a reservation, a partition, licenses and a place for each part now, or why not."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import islice, product

from msgspec.structs import replace

from flurm.core.places import licenses
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.reservations.access import names_in
from flurm.sched.license_choices import choose_licenses
from flurm.sched.prospects import Part, PartsPlacer, Placed, Prospects
from flurm.sched.queue import partitions_to_try
from flurm.sched.screening import Screen
from flurm.sched.verdict import Verdict
from flurm.sched.waiting import BEHIND, Waiting

MOST_WAYS = 32
"""Choices of partitions that a heterogeneous job is tried with in one pass."""


class PartsFinder:
    """It takes nothing; parts that have no room are promised one moment (`waiting`)."""

    def __init__(
        self, cluster: Cluster, screen: Screen, waiting: Waiting, prospects: Prospects, placer: PartsPlacer
    ) -> None:
        self._cluster, self._screen, self._waiting = cluster, screen, waiting
        self._prospects, self._placer = prospects, placer

    def places(self, parts: list[Job]) -> list[Placed] | Verdict:
        """In a reservation that draws them, else in the first, the second and so on of those that each names."""
        named, best = [names_in(job.spec) for job in parts], None
        for drawing in () if all(named) else self._screen.calendar.magnetic:
            if not isinstance(found := self._in(parts, [its[0] if its else drawing.name for its in named]), Verdict):
                return found
        for turn in range(max(1, *map(len, named))):
            found = self._in(parts, [its[min(turn, len(its) - 1)] if its else None for its in named])
            if not isinstance(found, Verdict):
                return found
            if best is None or found.tells_more_than(best):
                best = found
        assert best is not None
        return best

    def _prepare(self, parts: list[Job], reservations: list[str | None]) -> list[list[Part]] | Verdict:
        """Each in its one of these, and in every partition that it can run in."""
        choices, partitions = list[list[Part]](), self._cluster.partitions
        for job, reservation in zip(parts, reservations, strict=True):
            names = partitions_to_try(self._cluster, job)
            tries = [self._screen.prepare(job, partitions[n], reservation) for n in names if n in partitions]
            found = max(tries, key=_promise_of, default=Verdict(Reason.PARTITION_DOWN))
            if isinstance(found, Verdict):
                return replace(found, part=job.id)
            choices.append([(job, *each) for each in tries if not isinstance(each, Verdict)])
        return choices if self._has_licenses([its[0] for its in choices]) else Verdict(Reason.LICENSES)

    def _has_licenses(self, parts: Sequence[Part]) -> bool:
        every = [shape for _, shape, _ in parts]
        left = self._screen.calendar.licenses_for(every[0].fence, max(shape.duration_s for shape in every))
        return licenses.wanted(licenses.of_all(job.spec for job, _, _ in parts)).fits(left)

    def _with_room(self, choices: list[list[Part]]) -> list[Part]:
        """Each part in one of its partitions, so that all can start now; else in the first, where they wait."""
        if any(len(its) > 1 for its in choices):
            roomy = [[part for part in its if self._placer([part[1]])] for its in choices]
            for way in islice(product(*roomy), MOST_WAYS):
                if self._can_start(list(way)):
                    return list(way)
        return [its[0] for its in choices]

    def _can_start(self, parts: list[Part]) -> bool:
        if not self._has_licenses(parts) or (places := self._placer([shape for _, shape, _ in parts])) is None:
            return False
        return not isinstance(self._prospects.all_within_limits(parts, places, self._placer), Verdict)

    def _in(self, parts: list[Job], reservations: list[str | None]) -> list[Placed] | Verdict:
        choice = choose_licenses(parts, lambda way: self._prepare(way, reservations))
        if isinstance(choice, Verdict):
            return choice
        parts, prepared = choice[0], self._with_room(choice[1])
        every = [shape for _, shape, _ in prepared]
        if (places := self._placer(every)) is None:
            is_drawn = any(shape.reservation and not job.spec.reservation for job, shape, _ in prepared)
            if is_drawn:
                return BEHIND
            closed = [*map(self._screen.closed_to, every)]
            return self._prospects.bar_of_all(prepared) or self._waiting.verdict_together(parts, every, closed)
        placed = self._prospects.all_within_limits(prepared, places, self._placer)
        return self._prospects.all_in_the_long_run(prepared, placed) if isinstance(placed, Verdict) else placed


def _promise_of(tried: object) -> float:
    """A partition that takes a part has most; else it goes by the weight of its verdict."""
    return tried.weight if isinstance(tried, Verdict) else math.inf

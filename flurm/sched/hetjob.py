"""Heterogeneous job scheduling: a reservation, partition, licenses and nodes for each component."""

import math
from collections.abc import Sequence
from itertools import islice, product

from msgspec.structs import replace

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.reservations.access import reservation_names
from flurm.core.select import licenses
from flurm.sched.backfill import BLOCKED_BY_PRIORITY, BackfillState
from flurm.sched.eligibility import EligibilityChecker
from flurm.sched.license_choices import choose_licenses
from flurm.sched.post_select_limits import AllocationLimitChecker, Component, ComponentPlacer, PlacedComponent
from flurm.sched.queue import partitions_to_try
from flurm.sched.results import PendingReason

MAX_PARTITION_COMBINATIONS = 32
"""The limit applies to each heterogeneous job in each cycle."""


class HetJobScheduler:
    """Search for simultaneous allocations for all components of a heterogeneous job.

    It does not claim the resources. Components that do not fit get a backfill reservation with a common start time.
    """

    def __init__(
        self,
        cluster: Cluster,
        eligibility: EligibilityChecker,
        backfill: BackfillState,
        limit_checker: AllocationLimitChecker,
        placer: ComponentPlacer,
    ) -> None:
        """Bind the search to the limit and backfill state of one scheduling cycle.

        `placer` selects currently free resources for a list of components, or returns None if they do not all fit.
        """
        self._cluster, self._eligibility, self._backfill = cluster, eligibility, backfill
        self._limit_checker, self._placer = limit_checker, placer

    def find_allocations(self, components: list[Job]) -> list[PlacedComponent] | PendingReason:
        """Return an allocation for every component, or the reason that the job must wait.

        Try magnetic reservations first, then each component's first requested reservation, then its second, and so on.
        """
        requested, best = [reservation_names(job.spec) for job in components], None
        for magnetic in () if all(requested) else self._eligibility.calendar.magnetic:
            if not isinstance(
                result := self._try_in_reservations(
                    components, [names[0] if names else magnetic.name for names in requested]
                ),
                PendingReason,
            ):
                return result
        for index in range(max(1, *map(len, requested))):
            result = self._try_in_reservations(
                components, [names[min(index, len(names) - 1)] if names else None for names in requested]
            )
            if not isinstance(result, PendingReason):
                return result
            if best is None or result.is_more_informative(best):
                best = result
        assert best is not None
        return best

    def _eligible_options(
        self, components: list[Job], reservations: list[str | None]
    ) -> list[list[Component]] | PendingReason:
        """Return each component's eligible partitions in its given reservation, or a pending reason."""
        choices, partitions = list[list[Component]](), self._cluster.partitions
        for job, reservation in zip(components, reservations, strict=True):
            names = partitions_to_try(self._cluster, job)
            attempts = [self._eligibility.check(job, partitions[n], reservation) for n in names if n in partitions]
            result = max(attempts, key=_rank_attempt, default=PendingReason(Reason.PARTITION_DOWN))
            if isinstance(result, PendingReason):
                return replace(result, component_id=job.id)
            choices.append([(job, *attempt) for attempt in attempts if not isinstance(attempt, PendingReason)])
        return choices if self._has_licenses([options[0] for options in choices]) else PendingReason(Reason.LICENSES)

    def _choose_qos(self, job: Job, reservation: str | None) -> Job:
        """Return a component under the first QOS of `--qos=a,b` that lets it run, or unchanged if there is none."""
        for qos in job.spec.qos_choices:
            choice = job.with_(spec=job.spec.with_(qos=qos))
            result = choose_licenses([choice], lambda jobs: self._eligible_options(jobs, [reservation]))
            if not isinstance(result, PendingReason):
                return choice
        return job

    def _has_licenses(self, components: Sequence[Component]) -> bool:
        """Return whether enough licenses are available for all components together."""
        shapes = [shape for _, shape, _ in components]
        request = licenses.join_requests(job.spec for job, _, _ in components)
        return self._eligibility.has_licenses(request, shapes[0].constraints, max(shape.duration_s for shape in shapes))

    def _choose_partitions(self, choices: list[list[Component]]) -> list[Component]:
        """Choose one partition per component so that all can start now, or else each one's first."""
        if any(len(options) > 1 for options in choices):
            fitting = [[component for component in options if self._placer([component[1]])] for options in choices]
            for combination in islice(product(*fitting), MAX_PARTITION_COMBINATIONS):
                if self._can_start(list(combination)):
                    return list(combination)
        return [options[0] for options in choices]

    def _can_start(self, components: list[Component]) -> bool:
        """Return whether licenses, free nodes and limits allow all components to start now."""
        if (
            not self._has_licenses(components)
            or (allocations := self._placer([shape for _, shape, _ in components])) is None
        ):
            return False
        return not isinstance(
            self._limit_checker.fit_hetjob_within_limits(components, allocations, self._placer), PendingReason
        )

    def _try_in_reservations(
        self, components: list[Job], reservations: list[str | None]
    ) -> list[PlacedComponent] | PendingReason:
        """Try to place each component in its given reservation. Return the placements or a pending reason."""
        components = [*map(self._choose_qos, components, reservations)]
        choice = choose_licenses(components, lambda combination: self._eligible_options(combination, reservations))
        if isinstance(choice, PendingReason):
            return choice
        components, prepared = choice[0], self._choose_partitions(choice[1])
        shapes = [shape for _, shape, _ in prepared]
        if (allocations := self._placer(shapes)) is None:
            is_magnetic = any(shape.reservation and not job.spec.reservation for job, shape, _ in prepared)
            if is_magnetic:
                return BLOCKED_BY_PRIORITY
            closed = [*map(self._eligibility.closed_to, shapes)]
            return self._limit_checker.check_hetjob_on_idle_nodes(prepared) or self._backfill.block_hetjob(
                components, shapes, closed
            )
        placed = self._limit_checker.fit_hetjob_within_limits(prepared, allocations, self._placer)
        return (
            self._limit_checker.refine_hetjob_reason(prepared, placed) if isinstance(placed, PendingReason) else placed
        )


def _rank_attempt(attempt: object) -> float:
    """Rank a job's eligibility result: success is highest, then the most informative pending reason."""
    return attempt.weight if isinstance(attempt, PendingReason) else math.inf

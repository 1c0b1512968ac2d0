"""The queue sorted into kinds: jobs of one user, account, partition and state.

That is done once for each state of the queue, for all visitors. Rights, most filters and all counts then concern a few
kinds, and not each of a hundred thousand jobs.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from flurm.bridge.context import Context
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.web.viewer import listed

__all__ = ["Kind", "Kinds"]


class Kind(NamedTuple):
    """Jobs that are alike in all that rights and filters look at, and one of them."""

    first: Job
    jobs: list[Job]


class Kinds:
    """The kinds of the newest queue that somebody has looked at."""

    def __init__(self) -> None:
        self._known: tuple[object, list[Kind]] = (None, [])

    def seen(self, context: Context) -> list[Kind]:
        """Those that whoever asks is shown."""
        every = self._of(context.cluster)
        shown = {job.id for job in listed(context, [kind.first for kind in every])}
        return [kind for kind in every if kind.first.id in shown]

    def _of(self, cluster: Cluster) -> list[Kind]:
        jobs, kinds = self._known
        if jobs is not cluster.jobs:
            alike = defaultdict(list)
            for job in cluster.jobs.values():
                spec = job.spec
                where = job.partition, job.allocation is None, job.pause.by_signal
                alike[spec.user_id, spec.account, spec.mcs_label, spec.partitions, where, job.state, job.flags].append(
                    job
                )
            kinds = [Kind(each[0], each) for each in alike.values()]
            self._known = cluster.jobs, kinds
        return kinds

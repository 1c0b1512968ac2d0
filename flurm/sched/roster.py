"""The jobs of the queue with what passes have found of them, so that one for which nothing has changed costs a glance.

Plain jobs that ask for the same in the same place stand in one *line*. Whether their `Payer`'s terms keep them back is
the same for all that he has in a line, and stays so until a job starts or ends that counts for one of his limits: so
long it is kept among his *bars*. Records of several tasks, arrays with a limit, heterogeneous jobs and whatever else is
not plain stand in no line, and are tried in every pass.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import filterfalse

import msgspec

from flurm.core.policy.limits import Group, Measure
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.sched.likeness import NO_LINE, likenesses
from flurm.sched.limits import Standing
from flurm.sched.queue import is_ready
from flurm.sched.verdict import Verdict

_CLOCK: Group = "clock", 0, None
_HELD, _BY_THE_CLOCK = Measure.HELD, (Measure.MINUTES_LEFT, Measure.MINUTES_SPENT)


class Payer(msgspec.Struct, gc=False, eq=False):
    """Somebody with jobs in a partition; `screening` fills it in."""

    bars: dict[bytes, Verdict | None] = {}
    """By line: what keeps his jobs back though there be room; None where nothing does."""
    terms: tuple[Partition, Standing] | None = None
    most_nodes: int = 0
    """Jobs of a line have one shape where this is the same."""


class Entry(msgspec.Struct, gc=False, eq=False):
    """A job that is ready."""

    id: int
    job: Job
    line: bytes
    payer: Payer
    told: Verdict | None = None
    """A verdict that the job's record is known to agree with."""


class Roster:
    """`entries` are by job id. Whoever changes a job takes its entry out."""

    def __init__(self) -> None:
        self.entries: dict[int, Entry] = {}
        self.made = 0
        """How many entries have been asked for: payers and bars outlive them."""
        self._payers: dict[bytes, Payer] = defaultdict(Payer)
        self._watchers: dict[Group, set[Payer]] = defaultdict(set)
        self._taken: set[Group] = set()

    def of(self, ids: Sequence[int], cluster: Cluster, now_s: int) -> list[Entry]:
        """Those of the jobs that are ready."""
        self._enter([*filterfalse(self.entries.__contains__, ids)], cluster, now_s)
        return [*filter(None, map(self.entries.get, ids))]

    def _enter(self, ids: list[int], cluster: Cluster, now_s: int) -> None:
        entries, payers, known = self.entries, self._payers, likenesses(len(cluster.pending))
        for job in [*map(cluster.jobs.get, ids)]:
            if job is not None and is_ready(job, now_s):
                like = known[job.spec]
                line = like.line if _is_single(job) else NO_LINE
                entries[job.id] = Entry(job.id, job, line, payers[like.payer])
        self.made += len(ids)

    def watch(self, payer: Payer, standing: Standing) -> None:
        """Have his bars forgotten when something changes that his limits count."""
        for bound in standing.terms.bounds:
            if (measure := bound.limit.measure) is _HELD:
                self._watchers[bound.group].add(payer)
            elif measure in _BY_THE_CLOCK:
                self._watchers[bound.group].add(payer)
                self._watchers[_CLOCK].add(payer)

    def recount(self, groups: Iterable[Group]) -> None:
        """A job that counts in these has started or ended."""
        for group in groups:
            for payer in self._watchers.pop(group, ()):
                payer.bars.clear()

    def take(self, groups: tuple[Group, ...]) -> None:
        """The same for one that a pass means to start."""
        self._taken.update(groups)
        self.recount(groups)

    def begin_a_pass(self) -> None:
        """It counts what runs, not what the last one meant to start; and minutes have gone by."""
        self.recount((*self._taken, _CLOCK))
        self._taken.clear()

    def forget_terms(self) -> None:
        """Only what follows from the jobs' requests stays."""
        self._watchers.clear()
        for payer in self._payers.values():
            payer.bars, payer.terms = {}, None


def _is_single(job: Job) -> bool:
    """Whether it starts alone and whenever it fits: so does a task in its own record, of an array without limit."""
    return not job.parts and (job.array is None or (job.array.task_id is not None and not job.array.max_running))

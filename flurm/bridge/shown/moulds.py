"""A job's bytes without making its record: cast in a mould that all jobs share which are shown alike.

Jobs of a loop or an array, and most of one user's, differ in their numbers and times, in the texts of their scripts and
in their nodes. All else is packed once, from the record that `flurm.bridge.shown.jobs` makes of the first of them, with
holes for these (`protocol.stencil`). A field of `Job` tells moulds apart unless it is named here as one that need not,
so a new one is shown rightly from the start. The plain way is the oracle: tests/bridge/test_moulds.py.
"""

from __future__ import annotations

from functools import cache
from operator import attrgetter
from typing import Any, TypeVar

from flurm.bridge.readable import as_given
from flurm.bridge.shown import jobs as plain
from flurm.bridge.shown.jobs import Alike, UserName
from flurm.core.jobs.dependencies import describe
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.ties import origin_of
from protocol.codec import pack
from protocol.constants import NO_VAL, ShowFlag
from protocol.errors import EncodeError
from protocol.forms import TEXT
from protocol.messages import JobInfo
from protocol.stencil import UNFIT, Blank, Forms, Stencil

__all__ = ["Moulds"]

MOST = 4096
"""So many moulds are kept, 3 KiB each, and the forms of as many places."""

_IN_HOLES = {
    *("id", "array", "priority", "script", "dependencies", "allocation", "node_names", "planned_nodes"),
    *("submit_s", "eligible_s", "ageless_s", "start_s", "end_s", "last_evaluated_s", "tie", "completing"),
    *("queued_s", "run_queued_s"),
}
"""Fields of `Job` that fill holes; what else follows from them is in the key of a mould."""
_NOT_SHOWN = {
    *("hold", "launch", "kill_requested_s", "requeue_held", "prolog_run", "epilog_run", "mails_sent"),
    *("warned_s", "ending_steps", "has_fixed_priority", "revision"),
    *("is_drawn", "is_heir"),
}
_SHARED = attrgetter(*(name for name in Job.__struct_fields__ if name not in _IN_HOLES | _NOT_SHOWN))
_NUMBERS = (
    *("job_id", "step_id.job_id", "array_job_id", "array_task_id", "priority"),
    *("submit_time", "eligible_time", "accrue_time", "start_time", "end_time", "last_sched_eval", "preemptable_time"),
)
_SETS = {"script": plain.OF_SCRIPT, "place": plain.OF_PLACE, "dependency": ("dependency",)}
_HELD, _NODE, _GRES = attrgetter("held", "gres"), attrgetter("node"), attrgetter("gres")
_NO_DEPENDENCY = (TEXT[None],)

T = TypeVar("T")
_Pressed = tuple[Script | None, object, Forms, Blank]
"""A script and a place, the forms of that script, and the blank of both."""


class _Mould:
    """What is shared, what follows from the same for the numbers, and what was last made of it."""

    __slots__ = ("cut", "exempt_s", "expected_s", "is_blocked", "last", "shows_priority")

    def __init__(self, job: Job, info: JobInfo, cut: Forms) -> None:
        self.cut = cut
        self.shows_priority, self.is_blocked = not job.pause.by_hand, plain.is_blocked(job)
        self.expected_s = plain.expected_s(info.time_limit) if job.state is JobState.PENDING else None
        self.exempt_s = info.preemptable_time - job.start_s if info.preemptable_time else None
        self.last: _Pressed = None, None, (), ()


class Moulds:
    """For one release and one set of flags, and for as long as an `Alike` holds. Threads share it without a lock."""

    def __init__(self, version: int, show_flags: int) -> None:
        self._version, self._show_flags = version, show_flags
        self._has_details = bool(show_flags & ShowFlag.DETAIL)
        self._stencil = _stencil(version)
        self._alike = Alike()
        self._moulds: dict[object, _Mould] = {}
        self._places: dict[object, Forms] = {}

    def forms(self, cluster: Cluster, user_name: UserName, jobs: list[Job]) -> list[bytes]:
        """The jobs as they stand in a RESPONSE_JOB_INFO."""
        try:
            return self._cast(cluster, jobs, user_name)
        except (*UNFIT, EncodeError):
            return [self._plainly(cluster, job, user_name) for job in jobs]

    def _plainly(self, cluster: Cluster, job: Job, user_name: UserName) -> bytes:
        """One with a value that the wire does not hold is shown in outline, and says why: it costs nobody his list."""
        try:
            return pack(self._record(cluster, job, user_name), self._version)
        except EncodeError as error:
            spec = JobSpec(user_id=job.spec.user_id, group_id=job.spec.group_id, partitions=job.spec.partitions)
            script = Script(name=job.script.name, digest=job.script.digest)
            outline = Job(job.id, spec, script, state=job.state, partition=job.partition, priority=min(job.priority, 1))
            info = self._record(cluster, outline, user_name)
            info.system_comment = f"some fields of this job cannot be shown: {error}"
            return pack(info, self._version)

    def _cast(self, cluster: Cluster, jobs: list[Job], user_name: UserName) -> list[bytes]:
        """One loop, since a call costs a tenth of what a job does."""
        forms: list[bytes] = []
        fill, mould_of = self._stencil.fill, self._moulds.get
        for job in jobs:
            array, allocation, start_s, job_id = job.array, job.allocation, job.start_s, job.id
            key = (
                _SHARED(job),
                not job.priority, not job.dependencies, not job.node_names, not start_s, job.script.digest is None,
                job.spec.begin_s > job.submit_s,
                array and (array.max_running, array.waiting, array.highest, array.task_id is None),
                allocation and tuple(map(_HELD, allocation.shares + allocation.gone)),
                job.queued_s and job.resized_s,
                job.completing and plain.lingering(job).bit_count(),
                job.parts and job_id, job.tie and (job.tie.viable, job.tie.active, origin_of(job_id)),
            )  # fmt: skip
            mould = mould_of(key) or self._mould(cluster, job, key, user_name)
            script, where, _, blank = mould.last
            if where != job.planned_nodes or job.node_names or job.dependencies or script != job.script:
                blank = self._press(cluster, job, mould)
            eligible_s = 0 if mould.is_blocked else job.startable_s if array else job.eligible_s
            form = fill(
                blank, job_id, job_id,
                array.job_id if array else 0, NO_VAL if array is None or array.task_id is None else array.task_id,
                job.priority if mould.shows_priority else 0,
                job.resubmitted_s if job.queued_s else job.submit_s,  # the same, without the call
                eligible_s, eligible_s and (job.ageless_s if job.eligible_s < job.ageless_s else job.eligible_s),
                start_s, job.end_s if mould.expected_s is None else start_s and start_s + mould.expected_s,
                job.last_evaluated_s or job.submit_s,
                0 if mould.exempt_s is None else start_s + mould.exempt_s,
            )  # fmt: skip
            forms.append(form)
        return forms

    def _record(self, cluster: Cluster, job: Job, user_name: UserName) -> JobInfo:
        return plain.job_info(cluster, job, self._version, self._show_flags, user_name, self._alike)

    def _mould(self, cluster: Cluster, job: Job, key: object, user_name: UserName) -> _Mould:
        info = self._record(cluster, job, user_name)
        stencil = _stencil(self._version, is_federated=True) if info.has_fed_origin_str else self._stencil
        return _kept(self._moulds, key, _Mould(job, info, stencil.cut(info)))

    def _press(self, cluster: Cluster, job: Job, mould: _Mould) -> Blank:
        script, _, texts, _ = mould.last
        if script != job.script:
            texts = self._stencil.forms("script", _as_given(plain.of_script(cluster, job, self._version)))
        where = self._where(job) if job.allocation or job.node_names else job.planned_nodes
        place = self._places.get(where) or self._place(cluster, job, where)
        awaited = (TEXT[describe(job.dependencies)],) if job.dependencies else _NO_DEPENDENCY
        blank = self._stencil.press(mould.cut, texts, place, awaited)
        mould.last = job.script, where, texts, blank
        return blank

    def _where(self, job: Job) -> object:
        """All that the place of a job with nodes is shown by; None where it takes more, and is not kept."""
        if job.allocation is None or plain.lingering(job):
            return None
        shares = job.allocation.shares
        if any(map(_GRES, shares)):
            return None
        if self._has_details:
            return job.node_names, job.allocation, job.spec
        return job.node_names, *map(_NODE, shares)

    def _place(self, cluster: Cluster, job: Job, where: object) -> Forms:
        forms = self._stencil.forms("place", plain.of_place(cluster, job, self._version, self._show_flags))
        return forms if where is None else _kept(self._places, where, forms)


@cache
def _stencil(version: int, *, is_federated: bool = False) -> Stencil:
    """Both have the same holes, so what one has cut fits the other."""
    return Stencil(JobInfo, version, _SETS, _NUMBERS, {"has_accrue_time": True, "has_fed_origin_str": is_federated})


def _as_given(texts: tuple[str | None, ...]) -> tuple[str | None, ...]:
    """Clients compare names and open paths byte for byte."""
    return texts if "".join(filter(None, texts)).isascii() else tuple(map(as_given, texts))


def _kept(table: dict[Any, T], key: object, value: T) -> T:
    if len(table) >= MOST:
        table.clear()
    table[key] = value
    return value

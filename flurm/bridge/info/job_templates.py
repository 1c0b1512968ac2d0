"""Fast encoding of jobs from pre-encoded templates that similar jobs share.

Jobs from a loop or an array, and most jobs of one user, differ only in IDs, times, script strings and nodes. Everything
else is encoded once, from the `JobInfo` of the first such job, leaving gaps for those fields (see `protocol.template`).

Every `Job` field is part of the template key unless it is excluded here, so a new field is reported correctly by
default. Tests compare the result with the ordinary encoding of `flurm.bridge.info.jobs`.
"""

from __future__ import annotations

from functools import cache
from operator import attrgetter
from typing import Any, TypeVar

from flurm.bridge.info import jobs as info_jobs
from flurm.bridge.info.jobs import SpecInfoCache, UserNameLookup
from flurm.bridge.sanitize import restore_text
from flurm.core.jobs.dependencies import format_dependencies
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.federation import origin_of
from flurm.core.records.jobs import Job, JobSpec, Script
from protocol.codec import pack
from protocol.constants import NO_VAL, ShowFlag
from protocol.encode_cache import STRING_CACHE
from protocol.errors import EncodeError
from protocol.messages import JobInfo
from protocol.template import PACK_ERRORS, EncodedChunks, PartialEncoding, RecordTemplate

__all__ = ["JobEncoder"]

MAX_TEMPLATES = 4096
"""The maximum number of cached templates (3 KiB each), and of cached placements."""

_VARIABLE_FIELDS = {
    *("id", "array", "priority", "script", "dependencies", "allocation", "node_names", "planned_nodes"),
    *("submit_s", "eligible_s", "accrue_s", "start_s", "end_s", "last_evaluated_s", "federation", "completing"),
    *("queued_s", "run_queued_s"),
}
"""The `Job` fields that fill gaps. Anything else derived from them is part of the template key."""
_UNREPORTED_FIELDS = {
    *("hold", "launch", "kill_requested_s", "requeue_held", "prolog_run", "epilog_run", "mails_sent"),
    *("warned_s", "ending_steps", "has_fixed_priority", "revision"),
    *("is_magnetic", "awaits_preemption"),
}
_SHARED = attrgetter(*(name for name in Job.__struct_fields__ if name not in _VARIABLE_FIELDS | _UNREPORTED_FIELDS))
_NUMBERS = (
    *("job_id", "step_id.job_id", "array_job_id", "array_task_id", "priority"),
    *("submit_time", "eligible_time", "accrue_time", "start_time", "end_time", "last_sched_eval", "preemptable_time"),
)
_FIELD_GROUPS = {
    "script": info_jobs.SCRIPT_FIELDS,
    "placement": info_jobs.PLACEMENT_FIELDS,
    "dependency": ("dependency",),
}
_HELD, _NODE, _GRES = attrgetter("held", "gres"), attrgetter("node"), attrgetter("gres")
_NO_DEPENDENCY = (STRING_CACHE[None],)

T = TypeVar("T")
_Prepared = tuple[Script | None, object, EncodedChunks, PartialEncoding]
"""A script, a placement key, the script's encoded fields, and the template with both filled in."""


class _JobTemplate:
    """A pre-encoded `JobInfo` record that similar jobs share, with gaps for the fields that differ.

    It also holds the constants for computing a job's priority and time fields, and the strings that were last filled
    in.
    """

    __slots__ = ("exempt_s", "expected_s", "is_blocked", "last", "segments", "shows_priority")

    def __init__(self, job: Job, info: JobInfo, segments: EncodedChunks) -> None:
        """Build a `JobInfo` template from the first of several similar jobs.

        `info` is that job's record, and `segments` are its encoded shared fields.
        """
        self.segments = segments
        self.shows_priority, self.is_blocked = not job.suspension.is_manual, info_jobs.has_unknown_eligible_time(job)
        self.expected_s = info_jobs.expected_duration_s(info.time_limit) if job.state is JobState.PENDING else None
        self.exempt_s = info.preemptable_time - job.start_s if info.preemptable_time else None
        self.last: _Prepared = None, None, (), ()


class JobEncoder:
    """An encoder of `JobInfo` records for one protocol version and set of show flags.

    Similar jobs share a pre-encoded template. The encoder is valid while partitions, settings and nodes are unchanged.
    Threads share it without a lock.
    """

    def __init__(self, version: int, show_flags: int) -> None:
        """Set up empty caches for encoding `JobInfo` records in Slurm protocol `version`."""
        self._version, self._show_flags = version, show_flags
        self._has_details = bool(show_flags & ShowFlag.DETAIL)
        self._layout = _record_layout(version)
        self._spec_cache = SpecInfoCache()
        self._templates: dict[object, _JobTemplate] = {}
        self._placements: dict[object, EncodedChunks] = {}

    def encode(self, cluster: Cluster, user_name: UserNameLookup, jobs: list[Job]) -> list[bytes]:
        """Return each job's encoded record for a RESPONSE_JOB_INFO."""
        try:
            return self._encode_from_templates(cluster, jobs, user_name)
        except (*PACK_ERRORS, EncodeError):
            return [self._encode_directly(cluster, job, user_name) for job in jobs]

    def _encode_directly(self, cluster: Cluster, job: Job, user_name: UserNameLookup) -> bytes:
        """Encode one job without a template.

        A job with a value that does not fit the wire is reduced to its basic fields and an explanation, so that it does
        not break the whole listing.
        """
        try:
            return pack(self._job_info(cluster, job, user_name), self._version)
        except EncodeError as error:
            spec = JobSpec(user_id=job.spec.user_id, group_id=job.spec.group_id, partitions=job.spec.partitions)
            script = Script(name=job.script.name, digest=job.script.digest)
            minimal = Job(job.id, spec, script, state=job.state, partition=job.partition, priority=min(job.priority, 1))
            info = self._job_info(cluster, minimal, user_name)
            info.system_comment = f"some fields of this job cannot be shown: {error}"
            return pack(info, self._version)

    def _encode_from_templates(self, cluster: Cluster, jobs: list[Job], user_name: UserNameLookup) -> list[bytes]:
        """Encode each job's `JobInfo` by filling in a pre-encoded template that similar jobs share.

        This is one loop because each call would add a tenth to a job's cost.
        """
        encoded: list[bytes] = []
        fill, get_template = self._layout.fill, self._templates.get
        for job in jobs:
            array, allocation, start_s, job_id = job.array, job.allocation, job.start_s, job.id
            key = (
                _SHARED(job),
                not job.priority, not job.dependencies, not job.node_names, not start_s, job.script.digest is None,
                job.spec.begin_s > job.submit_s,
                array and (array.max_running, array.waiting, array.highest, array.task_id is None),
                allocation and tuple(map(_HELD, allocation.shares + allocation.deleted_shares)),
                job.queued_s and job.resized_s,
                job.completing and info_jobs.remaining_nodes(job).bit_count(),
                job.het_components and job_id,
                job.federation and (job.federation.viable, job.federation.active, origin_of(job_id)),
            )  # fmt: skip
            template = get_template(key) or self._add_template(cluster, job, key, user_name)
            script, placement, _, prepared = template.last
            if placement != job.planned_nodes or job.node_names or job.dependencies or script != job.script:
                prepared = self._prepare_template(cluster, job, template)
            eligible_s = 0 if template.is_blocked else job.startable_s if array else job.eligible_s
            record = fill(
                prepared, job_id, job_id,
                array.job_id if array else 0, NO_VAL if array is None or array.task_id is None else array.task_id,
                job.priority if template.shows_priority else 0,
                job.resubmitted_s if job.queued_s else job.submit_s,  # Equivalent, but avoids the property call.
                eligible_s, eligible_s and (job.accrue_s if job.eligible_s < job.accrue_s else job.eligible_s),
                start_s, job.end_s if template.expected_s is None else start_s and start_s + template.expected_s,
                job.last_evaluated_s or job.submit_s,
                0 if template.exempt_s is None else start_s + template.exempt_s,
            )  # fmt: skip
            encoded.append(record)
        return encoded

    def _job_info(self, cluster: Cluster, job: Job, user_name: UserNameLookup) -> JobInfo:
        """Build a job's unencoded record for this encoder's protocol version and show flags."""
        return info_jobs.job_info(cluster, job, self._version, self._show_flags, user_name, self._spec_cache)

    def _add_template(self, cluster: Cluster, job: Job, key: object, user_name: UserNameLookup) -> _JobTemplate:
        """Encode the `JobInfo` fields that `job` shares with similar jobs, and cache them under `key`."""
        info = self._job_info(cluster, job, user_name)
        layout = _record_layout(self._version, is_federated=True) if info.has_fed_origin_str else self._layout
        return _cache_put(self._templates, key, _JobTemplate(job, info, layout.encode_fixed(info)))

    def _prepare_template(self, cluster: Cluster, job: Job, template: _JobTemplate) -> PartialEncoding:
        """Fill a job's name, paths, nodes and dependency into a pre-encoded `JobInfo` template.

        Only the numeric fields stay open. The template remembers the result for the next job.
        """
        script, _, texts, _ = template.last
        if script != job.script:
            texts = self._layout.encode_set(
                "script", _restore_all(info_jobs.script_values(cluster, job, self._version))
            )
        placement_key = self._placement_key(job) if job.allocation or job.node_names else job.planned_nodes
        placement = self._placements.get(placement_key) or self._encode_placement(cluster, job, placement_key)
        dependency = (STRING_CACHE[format_dependencies(job.dependencies)],) if job.dependencies else _NO_DEPENDENCY
        prepared = self._layout.combine(template.segments, texts, placement, dependency)
        template.last = job.script, placement_key, texts, prepared
        return prepared

    def _placement_key(self, job: Job) -> object:
        """Return the cache key for an allocated job's encoded node fields, or None if not cacheable."""
        if job.allocation is None or info_jobs.remaining_nodes(job):
            return None
        shares = job.allocation.shares
        if any(map(_GRES, shares)):
            return None
        if self._has_details:
            return job.node_names, job.allocation, job.spec
        return job.node_names, *map(_NODE, shares)

    def _encode_placement(self, cluster: Cluster, job: Job, placement_key: object) -> EncodedChunks:
        """Encode the `JobInfo` fields about a job's nodes, caching them unless `placement_key` is None."""
        encoded = self._layout.encode_set(
            "placement", info_jobs.placement_values(cluster, job, self._version, self._show_flags)
        )
        return encoded if placement_key is None else _cache_put(self._placements, placement_key, encoded)


@cache
def _record_layout(version: int, *, is_federated: bool = False) -> RecordTemplate:
    """Return the layout of a pre-encoded `JobInfo` record, with gaps for the per-job fields.

    The federated and unfederated layouts have the same gaps and are interchangeable.
    """
    return RecordTemplate(
        JobInfo, version, _FIELD_GROUPS, _NUMBERS, {"has_accrue_time": True, "has_fed_origin_str": is_federated}
    )


def _restore_all(texts: tuple[str | None, ...]) -> tuple[str | None, ...]:
    """Restore the non-UTF-8 bytes that were escaped when a job's strings were stored.

    Clients compare names and open paths byte for byte.
    """
    return texts if "".join(filter(None, texts)).isascii() else tuple(map(restore_text, texts))


def _cache_put(table: dict[Any, T], key: object, value: T) -> T:
    """Store and return `value`, clearing the table first if it is full."""
    if len(table) >= MAX_TEMPLATES:
        table.clear()
    table[key] = value
    return value

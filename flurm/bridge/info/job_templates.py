"""Fast encoding of jobs from templates that similar jobs share.

Jobs from a loop or an array, and most jobs of one user, differ only in IDs, times, script strings and nodes. Everything
else is computed once, as the `JobInfo` of the first such job. Once many jobs in a row differ only in their numbers, the
other fields are also encoded only once (see `protocol.template`). If only the ID differs, the record is copied.

Every `Job` field is part of the template key unless it is excluded here, so a new field is reported correctly by
default. Tests compare the result with the ordinary encoding of `flurm.bridge.info.jobs`.
"""

from collections.abc import Callable
from functools import cache
from itertools import islice
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from flurm.bridge.info import jobs as info_jobs
from flurm.bridge.info.command_lines import HIDE_COMMANDS, without_command_line
from flurm.bridge.info.jobs import SpecInfoCache, UserNameLookup
from flurm.core.jobs.dependencies import format_dependencies
from flurm.core.jobs.expedite import is_expediting
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.federation import origin_of
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.slurm.sanitize import restore_text
from flurm.util.throttle import LargeDict
from protocol.codec import pack
from protocol.constants import NO_VAL, ShowFlag
from protocol.errors import EncodeError
from protocol.messages import JobInfo
from protocol.template import PACK_ERRORS, PartialEncoding, RecordTemplate

UNENCODABLE_COMMENT = "some fields of this job cannot be shown"
MAX_TEMPLATES = 1024
"""The maximum number of cached templates (2 KiB each), and of cached placements.

Similar jobs mostly have nearby IDs, so more templates would save little and make garbage collections longer.
"""
MIN_REPEATS = 20
"""Pre-encoding a template takes about as long as it saves for this many jobs."""

_VARIABLE_FIELDS = {
    *("id", "array", "priority", "script", "dependencies", "allocation", "node_names", "planned_nodes"),
    *("submit_s", "eligible_s", "accrue_s", "start_s", "end_s", "last_evaluated_s", "federation", "completing"),
    *("queued_s", "run_queued_s"),
}
"""The `Job` fields that fill gaps. Anything else derived from them is part of the template key."""
_UNREPORTED_FIELDS = {
    *("hold", "launch", "kill_requested_s", "requeue_held", "prolog_run", "epilog_run", "mails_sent"),
    *("warned_s", "ending_steps", "has_fixed_priority", "revision"),
    *("is_magnetic", "awaits_preemption", "retries_used", "unconfirmed_cause", "runs"),
}
_SHARED_FIELDS = [name for name in Job.__struct_fields__ if name not in _VARIABLE_FIELDS | _UNREPORTED_FIELDS]
_SHARED = eval(f"lambda job: (job.{', job.'.join(_SHARED_FIELDS)})")  # noqa: S307  # Faster than attrgetter.
_NUMBERS = (
    *("job_id", "step_id.job_id", "array_job_id", "array_task_id", "priority"),
    *("submit_time", "eligible_time", "accrue_time", "start_time", "end_time", "last_sched_eval", "preemptable_time"),
)
_ID_BYTES = 4
_MARKER_ID = 0xFEFDFCFB
"""Shows where a record has its job ID."""
_HELD, _NODE, _GRES = attrgetter("held", "gres"), attrgetter("node"), attrgetter("gres")


class _JobTemplate:
    """The `JobInfo` of the last of several similar jobs, and constants for computing their priorities and times."""

    __slots__ = (
        "encoding",
        "exempt_s",
        "expected_s",
        "info",
        "is_blocked",
        "placement",
        "repeats",
        "script",
        "shows_priority",
    )

    def __init__(self, job: Job, info: JobInfo) -> None:
        """Build a template from the first of several similar jobs and its record."""
        self.shows_priority, self.is_blocked = not job.suspension.is_manual, info_jobs.has_unknown_eligible_time(job)
        self.expected_s = info_jobs.expected_duration_s(info.time_limit) if job.state is JobState.PENDING else None
        self.exempt_s = info.preemptable_time - job.start_s if info.preemptable_time else None
        self.info = info
        self.script: Script | None = None
        self.placement: object = None
        """The script and the placement key of the job that `info` currently shows."""
        self.repeats = 0
        self.encoding: PartialEncoding = ()
        """`info` encoded except for its numbers, once `MIN_REPEATS` jobs in a row have differed in nothing else."""


class JobEncoder:
    """An encoder of `JobInfo` records for one protocol version and set of show flags.

    Similar jobs share a template. The encoder is valid while partitions, settings and nodes are unchanged.
    Templates change as they are used, so a thread takes them out of the encoder, and another one starts its own.
    """

    def __init__(self, version: int, show_flags: int) -> None:
        """Set up empty caches for encoding `JobInfo` records in Slurm protocol `version`."""
        self._version, self._show_flags = version, show_flags & ~HIDE_COMMANDS
        self._hides_commands = bool(show_flags & HIDE_COMMANDS)
        self._has_details = bool(show_flags & ShowFlag.DETAIL)
        self._layout = _record_layout(version)
        self._spec_cache = SpecInfoCache()
        self._idle_templates: list[dict[object, _JobTemplate]] = []
        self._placements: dict[object, tuple[Any, ...]] = {}

    def encode(self, cluster: Cluster, user_name: UserNameLookup, jobs: list[Job]) -> list[bytes]:
        """Return each job's encoded record for a RESPONSE_JOB_INFO."""
        if self._hides_commands:
            jobs = [*map(without_command_line, jobs)]
        try:
            templates = self._idle_templates.pop()
        except IndexError:
            templates = LargeDict()
        try:
            records = self._encode_from_templates(cluster, jobs, user_name, templates)
        except (*PACK_ERRORS, EncodeError):
            return [self._encode_directly(cluster, job, user_name) for job in jobs]
        self._idle_templates[:] = [templates]
        return records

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
            info.system_comment = f"{UNENCODABLE_COMMENT}: {error}"
            return pack(info, self._version)

    def _encode_from_templates(
        self, cluster: Cluster, jobs: list[Job], user_name: UserNameLookup, templates: dict[object, _JobTemplate]
    ) -> list[bytes]:
        """Encode each job's `JobInfo` by filling in a template that similar jobs share.

        This is one loop because each call would add a tenth to a job's cost.
        """
        encoded: list[bytes] = []
        fill_encoding, fill_record, get_template = self._layout.fill, self._fill_record, templates.get
        last_key: object = None
        model: Job | None = None  # The previous job, if nothing in its record is derived from its ID.
        parts: list[bytes] | None = None
        for job in jobs:
            if (
                model
                and job.priority == model.priority
                and job.submit_s == model.submit_s
                and replace(job, id=model.id) == model
            ):
                if parts is None:
                    marked = self._encode_from_templates(cluster, [replace(job, id=_MARKER_ID)], user_name, templates)
                    parts = _split_at_id(marked[0], encoded[-1], model.id)
                if parts:
                    encoded.append(job.id.to_bytes(_ID_BYTES).join(parts))
                    continue
            array, allocation, start_s, job_id = job.array, job.allocation, job.start_s, job.id
            key = (
                _SHARED(job),
                not job.priority, not job.dependencies, not job.node_names, not start_s, job.script.digest is None,
                job.spec.begin_s > job.submit_s,
                array and (array.max_running, array.waiting, array.highest, array.task_id is None),
                allocation and tuple(map(_HELD, allocation.shares + allocation.deleted_shares)),
                job.queued_s and (job.resized_s, is_expediting(job)),
                job.completing and info_jobs.remaining_nodes(job).bit_count(),
                job.het_components and job_id,
                job.priorities and (job.priority, job.has_fixed_priority),
                job.federation and (job.federation.viable, job.federation.active, origin_of(job_id)),
            )  # fmt: skip
            if key != last_key:  # Comparing with the previous job is faster than hashing.
                last_key = key
                template = get_template(key) or _cache_put(templates, key, self._new_template(cluster, job, user_name))
            if (
                template.placement != job.planned_nodes
                or job.node_names
                or job.dependencies
                or template.script != job.script
            ):
                self._prepare(cluster, job, template)
            elif not template.encoding:
                self._count_repeat(template)
            fill: Callable[..., bytes] = fill_encoding if template.encoding else fill_record
            eligible_s = 0 if template.is_blocked else job.startable_s if array else job.eligible_s
            record = fill(
                template.encoding or template.info, job_id, job_id,
                array.job_id if array else 0, NO_VAL if array is None or array.task_id is None else array.task_id,
                info_jobs.shown_priority(job) if job.priorities else job.priority if template.shows_priority else 0,
                job.resubmitted_s if job.queued_s else job.submit_s,  # Equivalent, but avoids the property call.
                eligible_s, eligible_s and (job.accrue_s if job.eligible_s < job.accrue_s else job.eligible_s),
                start_s, job.end_s if template.expected_s is None else start_s and start_s + template.expected_s,
                job.last_evaluated_s or job.submit_s,
                0 if template.exempt_s is None else start_s + template.exempt_s,
            )  # fmt: skip
            encoded.append(record)
            is_model = template.encoding and not (array or allocation or job.het_components or job.federation)
            model, parts = job if is_model else None, None
        return encoded

    def _job_info(self, cluster: Cluster, job: Job, user_name: UserNameLookup) -> JobInfo:
        """Build a job's unencoded record for this encoder's protocol version and show flags."""
        return info_jobs.job_info(cluster, job, self._version, self._show_flags, user_name, self._spec_cache)

    def _new_template(self, cluster: Cluster, job: Job, user_name: UserNameLookup) -> _JobTemplate:
        """Compute the `JobInfo` fields that `job` shares with similar jobs."""
        info = info_jobs.shared_job_info(cluster, job, self._version, self._show_flags, user_name, self._spec_cache)
        return _JobTemplate(job, info)

    def _prepare(self, cluster: Cluster, job: Job, template: _JobTemplate) -> None:
        """Write a job's name, paths, nodes and dependency into a template."""
        info, key = template.info, self._placement_key(job) if job.allocation or job.node_names else job.planned_nodes
        if has_other_script := template.script != job.script:
            info_jobs.set_script_values(info, _restore_all(info_jobs.script_values(cluster, job, self._version)))
        if has_other_nodes := key is None or template.placement != key:
            info_jobs.set_placement_values(info, self._placements.get(key) or self._add_placement(cluster, job, key))
        if job.dependencies:
            info.dependency = format_dependencies(job.dependencies)
        if has_other_script or has_other_nodes or job.dependencies:
            template.script, template.placement, template.repeats, template.encoding = job.script, key, 0, ()
        elif not template.encoding:
            self._count_repeat(template)

    def _count_repeat(self, template: _JobTemplate) -> None:
        """Note that another job differs only in its numbers, and pre-encode the rest if that is worthwhile."""
        template.repeats += 1
        if template.repeats >= MIN_REPEATS:
            is_federated = template.info.has_fed_origin_str
            layout = _record_layout(self._version, is_federated=True) if is_federated else self._layout
            template.encoding = layout.encode_fixed(template.info)

    def _fill_record(self, info: JobInfo, *numbers: int) -> bytes:
        """Set the `_NUMBERS` fields of a record and encode it."""
        (
            info.job_id, info.step_id.job_id, info.array_job_id, info.array_task_id, info.priority,
            info.submit_time, info.eligible_time, info.accrue_time, info.start_time, info.end_time,
            info.last_sched_eval, info.preemptable_time,
        ) = numbers  # fmt: skip
        return pack(info, self._version)

    def _placement_key(self, job: Job) -> object:
        """Return the cache key for an allocated job's node fields, or None if not cacheable."""
        if job.allocation is None or info_jobs.remaining_nodes(job):
            return None
        shares = job.allocation.shares
        if any(map(_GRES, shares)):
            return None
        if self._has_details:
            return job.node_names, job.allocation, job.spec
        return job.node_names, *map(_NODE, shares)

    def _add_placement(self, cluster: Cluster, job: Job, key: object) -> tuple[Any, ...]:
        """Compute the `JobInfo` values about a job's nodes, caching them unless `key` is None."""
        values = info_jobs.placement_values(cluster, job, self._version, self._show_flags)
        return values if key is None else _cache_put(self._placements, key, values)


@cache
def _record_layout(version: int, *, is_federated: bool = False) -> RecordTemplate:
    """Return the layout of a pre-encoded `JobInfo` record, with gaps for the per-job fields.

    The federated and unfederated layouts have the same gaps and are interchangeable.
    """
    return RecordTemplate(JobInfo, version, _NUMBERS, {"has_accrue_time": True, "has_fed_origin_str": is_federated})


def _split_at_id(marked: bytes, record: bytes, job_id: int) -> list[bytes]:
    """Return the parts of a record around its job ID, or none if another field also contains `_MARKER_ID`."""
    parts = marked.split(_MARKER_ID.to_bytes(_ID_BYTES))
    return parts if job_id != _MARKER_ID and job_id.to_bytes(_ID_BYTES).join(parts) == record else []


def _restore_all(texts: tuple[str | None, ...]) -> tuple[str | None, ...]:
    """Restore the non-UTF-8 bytes that were escaped when a job's strings were stored.

    Clients compare names and open paths byte for byte.
    """
    return texts if "".join(filter(None, texts)).isascii() else tuple(map(restore_text, texts))


def _cache_put[T](table: dict[Any, T], key: object, value: T) -> T:
    """Store and return `value`, dropping the oldest entries first if the table is full."""
    if len(table) >= MAX_TEMPLATES:
        for oldest in list(islice(table.copy(), MAX_TEMPLATES // 8)):
            table.pop(oldest, None)
    table[key] = value
    return value

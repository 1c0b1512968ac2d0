"""A job as a description again, which a sibling takes as it would take sbatch's: the reverse of a submission."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection

from flurm.bridge.jobs.fields import FIELDS
from flurm.bridge.readable import give_back
from flurm.bridge.shown.requested import requested_memory
from flurm.core.places import asks
from flurm.core.records.jobs import Job, JobSpec, Script
from protocol.constants import NO_VAL, SELECT_CONS_TRES, JobFlag
from protocol.messages import JobDescription, StepId
from protocol.versions import Version

__all__ = ["as_asked", "changes_of", "description_of"]

_MEMORY = ("memory_per_node_mib", "memory_per_cpu_mib")
_ALWAYS = {"min_cpus", "min_nodes", "requeue", "mail_type"}
"""Said even where they are what a job here has by default: that may be another one there."""
_EACH_ITS_OWN = {"site_factor", "admin_comment", "immediate"}
_GRES = re.compile(r"\bgres[:/]")


def description_of(job: Job, read_blob: Callable[[str], bytes], origin: str, version: int) -> JobDescription:
    """All that its user has asked for, and nothing that its origin has filled in. Raises as `read_blob` does."""
    assert job.tie is not None
    spec, script = job.spec, job.script
    said = {
        name
        for record, nothing in ((spec, JobSpec()), (script, Script()))
        for name in record.__struct_fields__
        if getattr(record, name) != getattr(nothing, name)
    }
    record = changes_of(job, (said | _ALWAYS) - _EACH_ITS_OWN - set(job.tie.left_open), version)
    record.user_id, record.group_id = spec.user_id, spec.group_id
    record.alloc_node, record.alloc_sid = spec.submit_host or origin, spec.submit_sid
    record.origin_cluster, record.restart_cnt = origin, min(job.restarts, 0xFFFF)
    record.bitflags = spec.bit_flags & ~int(JobFlag.STEPMGR_ENABLED)
    record.priority = job.priority if job.has_fixed_priority else NO_VAL
    record.argv, record.spank_job_env = list(script.argv), list(spec.spank_environment)
    record.resp_host, record.alloc_resp_port = spec.response_host, spec.response_port
    record.other_port = spec.notice_port
    if spec.x11 is not None:
        record.x11, record.x11_magic_cookie = spec.x11.nodes, spec.x11.cookie
        record.x11_target, record.x11_target_port = spec.x11.target, spec.x11.port
    if script.digest is not None and script.environment_digest is not None:
        record.script = _text(read_blob(script.digest))
        record.environment = [_text(each) for each in read_blob(script.environment_digest).split(b"\0")]
    give_back(record)
    return record


def changes_of(job: Job, names: Collection[str], version: int) -> JobDescription:
    """A description that has these fields of the job, and says nothing of the others."""
    spec, step = job.spec, StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = JobDescription(job_id=job.id, step_id=step, select_jobinfo=SELECT_CONS_TRES)
    for field in (each for each in FIELDS if each.asked and each.name in names):
        value = getattr(job.script if field.name in Script.__struct_fields__ else spec, field.name)
        if isinstance(value, int):
            setattr(record, field.asked, int(value) + field.offset)
        elif value is not None or getattr(record, field.asked) is None:
            setattr(record, field.asked, value or "")
    if "node_counts" in names:
        record.job_size_str = ",".join(map(str, spec.node_counts)) or None
    if "partitions" in names:
        record.partition = ",".join(spec.partitions)
    if any(name in names and getattr(spec, name) is not None for name in _MEMORY):
        record.pn_min_memory = requested_memory(spec)
    give_back(record)
    return _in_the_words_of(version, record)


def as_asked(record: JobDescription) -> None:
    """Make one that a slurmctld has made of its job a user's again: where nothing was asked it has zeros and "no end",
    and it has the job's priority there."""
    nothing = JobDescription()
    record.priority = NO_VAL
    for field in FIELDS:
        is_number = field.asked not in ("", "shared") and isinstance(getattr(nothing, field.asked), int)
        is_flag = isinstance(getattr(JobSpec(), field.name, None), bool)
        if is_number and not is_flag and getattr(record, field.asked) in ((0, field.none) if field.zero else (0,)):
            setattr(record, field.asked, getattr(nothing, field.asked))


def _in_the_words_of(version: int, record: JobDescription) -> JobDescription:
    """The same record, in which generic resources are written as that release has it."""
    for name in asks.TEXTS:
        if text := getattr(record, name):
            setattr(record, name, _GRES.sub("gres/" if version >= Version.V23_11 else "gres:", text))
    return record


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")

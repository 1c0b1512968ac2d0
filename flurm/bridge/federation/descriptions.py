"""Conversion of a job back to a `JobDescription`, which a sibling treats like one from sbatch."""

import re
from collections.abc import Callable, Collection

from flurm.bridge.info.requested import requested_memory
from flurm.bridge.jobs.fields import FIELDS
from flurm.core.jobs import task_licenses
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.select import gres_request
from flurm.slurm.sanitize import restore_record, restore_text
from protocol.constants import NO_VAL, SELECT_CONS_TRES, JobFlag
from protocol.messages import JobDescription, StepId
from protocol.versions import Version

_MEMORY_FIELDS = ("memory_per_node_mib", "memory_per_cpu_mib")
_ALWAYS_SENT = {"min_cpus", "min_nodes", "requeue", "mail_type"}
"""Sent even if they have their default value, because the sibling's default may differ."""
_CLUSTER_LOCAL = {"site_factor", "admin_comment", "immediate"}
_GRES = re.compile(r"\bgres[:/]")


def build_job_description(job: Job, read_blob: Callable[[str], bytes], origin: str, version: int) -> JobDescription:
    """Rebuild the user's request for a federated job, without the values that its origin filled in.

    `origin` is the origin cluster's name. `read_blob` loads the script and environment by digest; its errors propagate.
    """
    assert job.federation is not None
    record = rebuild_request(job, read_blob, job.federation.defaulted_fields, version)
    record.alloc_node, record.alloc_sid = restore_text(job.spec.submit_host or origin), job.spec.submit_sid
    record.origin_cluster, record.restart_cnt = origin, min(job.restarts, 0xFFFF)
    return record


def rebuild_request(
    job: Job, read_blob: Callable[[str], bytes], omitted: Collection[str], version: int
) -> JobDescription:
    """Rebuild the description that submits a job, without the `omitted` fields. Errors of `read_blob` propagate."""
    spec, script = job.spec, job.script
    set_fields = {
        name
        for record, defaults in ((spec, JobSpec()), (script, Script()))
        for name in record.__struct_fields__
        if getattr(record, name) != getattr(defaults, name)
    }
    record = build_partial_description(job, (set_fields | _ALWAYS_SENT) - _CLUSTER_LOCAL - set(omitted), version)
    if record.licenses:  # The new submission appends the licenses of the tasks again.
        record.licenses = task_licenses.without_totals(spec)
    record.user_id, record.group_id = spec.user_id, spec.group_id
    record.bitflags = spec.bit_flags & ~int(JobFlag.STEPMGR_ENABLED)
    record.priority = job.priority if job.has_fixed_priority else NO_VAL
    record.argv, record.spank_job_env = list(script.argv), list(spec.spank_environment)
    record.resp_host, record.alloc_resp_port = spec.response_host, spec.response_port
    record.other_port = spec.notice_port
    if spec.x11 is not None:
        record.x11, record.x11_magic_cookie = spec.x11.nodes, spec.x11.cookie
        record.x11_target, record.x11_target_port = spec.x11.target, spec.x11.port
    if script.digest is not None and script.environment_digest is not None:
        record.script = _decode(read_blob(script.digest))
        record.environment = [_decode(entry) for entry in read_blob(script.environment_digest).split(b"\0")]
    restore_record(record)
    return record


def build_partial_description(job: Job, names: Collection[str], version: int) -> JobDescription:
    """Build a job description in which only the named fields are set."""
    spec, step = job.spec, StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = JobDescription(job_id=job.id, step_id=step, select_jobinfo=SELECT_CONS_TRES)
    for field in (entry for entry in FIELDS if entry.desc_name and entry.name in names):
        value = getattr(job.script if field.name in Script.__struct_fields__ else spec, field.name)
        if isinstance(value, int):
            setattr(record, field.desc_name, int(value) + field.offset)
        elif value is not None or getattr(record, field.desc_name) is None:
            setattr(record, field.desc_name, value or "")
    if "node_counts" in names:
        record.job_size_str = ",".join(map(str, spec.node_counts)) or None
    if "qos" in names and spec.qos_choices:
        record.qos = spec.requested_qos
    if "partitions" in names:
        record.partition = ",".join(spec.partitions)
    if any(name in names and getattr(spec, name) is not None for name in _MEMORY_FIELDS):
        record.pn_min_memory = requested_memory(spec)
    restore_record(record)
    return _convert_gres_syntax(version, record)


def clear_controller_defaults(record: JobDescription) -> None:
    """Turn a description that slurmctld built from its job back into a user's request, in place.

    slurmctld sends zero or "unlimited" for options that were not given, and includes the job's priority.
    """
    defaults = JobDescription()
    record.priority = NO_VAL
    for field in FIELDS:
        is_number = field.desc_name not in ("", "shared") and isinstance(getattr(defaults, field.desc_name), int)
        is_flag = isinstance(getattr(JobSpec(), field.name, None), bool)
        if (
            is_number
            and not is_flag
            and getattr(record, field.desc_name) in ((0, field.unset) if field.zero_is_unset else (0,))
        ):
            setattr(record, field.desc_name, getattr(defaults, field.desc_name))


def _convert_gres_syntax(version: int, record: JobDescription) -> JobDescription:
    """Rewrite the record's GRES strings to the version's prefix (`gres/` or `gres:`) and return it."""
    for name in gres_request.TRES_FIELDS:
        if text := getattr(record, name):
            setattr(record, name, _GRES.sub("gres/" if version >= Version.V23_11 else "gres:", text))
    return record


def _decode(data: bytes) -> str:
    """Decode UTF-8, keeping invalid bytes as surrogate escapes."""
    return data.decode("utf-8", "surrogateescape")

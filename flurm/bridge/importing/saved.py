"""What a slurmctld keeps of its jobs on disk beyond what it tells clients: the file `job_state`, 24.05 and later.

A text that names the kind of file, the protocol version, when it was written, the last job id; then, behind a few bytes
that differ between releases, one record after the other to the end: the records that step managers are given. Earlier
releases have another layout, which is not read.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Mapping

from flurm.core.records.bits import bits_of
from flurm.core.records.jobs import X11, ArrayTask, Job, JobSpec, Script
from protocol.codec import unpack_at
from protocol.constants import NO_VAL, NO_VAL8, NO_VAL16, WARN_SENT, JobFlag
from protocol.errors import DecodeError
from protocol.messages import JobInfo
from protocol.messages.stepmgr import JobRecord
from protocol.versions import Version

__all__ = ["Saved", "find", "read", "with_command", "with_course", "with_saved", "with_submitter", "with_totals"]

Saved = Mapping[int, JobRecord]
"""By job id."""

_KIND = b"PROTOCOL_VERSION\0"
_LENGTH, _HEADER = struct.Struct(">I"), struct.Struct(">HQI")
_GAPS = (8, 0, 4, 12, 16)
_DISTRIBUTION_UNKNOWN = 0x2000
_USES_PREFER = 2


def read(data: bytes) -> dict[int, JobRecord]:
    """The records in a file; none where it is not one that can be read to its end."""
    start = _LENGTH.size + len(_KIND)
    if data[:start] != _LENGTH.pack(len(_KIND)) + _KIND or len(data) < start + _HEADER.size:
        return {}
    version, _, _ = _HEADER.unpack_from(data, start)
    if version < Version.V24_05:
        return {}
    for gap in _GAPS:
        try:
            records = _records(data, start + _HEADER.size + gap, version)
        except DecodeError:
            continue
        return {_job_id(record): record for record in records}
    return {}


def _records(data: bytes, offset: int, version: int) -> list[JobRecord]:
    records = []
    while offset < len(data):
        record, offset = unpack_at(JobRecord, data, offset, version)
        records.append(record)
    return records


def _job_id(record: JobRecord) -> int:
    return record.job_id or record.common.job_id or record.common.step_id.job_id


def find(saved: Saved, job_id: int, info: JobInfo) -> JobRecord | None:
    """The record of a job; None where there is none, or that of another one which had this id."""
    record = saved.get(job_id)
    if record is None or record.job_details.details_submit_time != info.submit_time:
        return None
    return record if info.user_id in (record.user_id, record.common.user_id) else None


def with_saved(spec: JobSpec, record: JobRecord, info: JobInfo) -> JobSpec:
    """What a job asks for, with what clients are not told of it. A held job's most nodes are told as an estimate."""
    details = record.job_details
    max_nodes = None if info.bitflags & JobFlag.IMPLICIT_MAX_NODES else _given(details.details_max_nodes, NO_VAL)
    counts = details.details_job_size_bitmap
    shares_as_its_partition = details.details_share_res == NO_VAL8 and not details.details_whole_node
    return spec.with_(
        exclusive=None if shares_as_its_partition else spec.exclusive,
        node_counts=tuple(bits_of(counts.mask)) if counts else spec.node_counts,
        max_nodes=max_nodes and max(max_nodes, spec.min_nodes),
        open_mode=details.details_open_mode,
        overcommit=bool(details.details_overcommit),
        acctg_freq=details.details_acctg_freq,
        cpu_bind=details.details_cpu_bind,
        cpu_bind_type=_given(details.details_cpu_bind_type, NO_VAL16),
        mem_bind=details.details_mem_bind,
        mem_bind_type=_given(details.details_mem_bind_type, NO_VAL16),
        task_distribution=_given(details.details_task_dist, NO_VAL, _DISTRIBUTION_UNKNOWN),
        kill_on_node_fail=bool(record.kill_on_node_fail),
        wait_all_nodes=_given(record.wait_all_nodes, NO_VAL16),
        warn_flags=record.warn_flags & ~WARN_SENT,
        warn_signal=record.warn_signal,
        warn_time_s=record.warn_time,
        spank_environment=tuple(each for each in record.spank_job_env if each),
    )


def with_course(job: Job, record: JobRecord, partitions: Container[str]) -> Job:
    """A job with the choices that it had before it started, and whether it has had its --signal. Clients are told only
    the partition that it got, and what it preferred as its constraint."""
    spec, details = job.spec, record.job_details
    named = tuple(name for name in (record.partition or "").split(",") if name in partitions)
    if len(spec.partitions) == 1 and job.partition in named:
        spec = spec.with_(partitions=named)
    if details.features_use == _USES_PREFER:
        spec = spec.with_(features=details.details_features, prefer=details.details_prefer)
        job = job.with_(got_preferred=True)
    is_warned = record.warn_flags & WARN_SENT and not job.is_pending
    return job.with_(spec=spec, warned_s=job.end_s if is_warned else job.warned_s)


def with_submitter(spec: JobSpec, record: JobRecord) -> JobSpec:
    """What an allocation asks for, with where its salloc or srun waits to hear of it."""
    details = record.job_details
    display = details.details_x11_magic_cookie or "", details.details_x11_target or "", details.details_x11_target_port
    return spec.with_(
        response_host=record.resp_host,
        response_port=record.alloc_resp_port,
        notice_port=record.other_port,
        x11=X11(details.details_x11, *display) if details.details_x11 else None,
    )


def with_command(script: Script, record: JobRecord) -> Script:
    """What a job runs, with the arguments of its script."""
    details = record.job_details
    return script.with_(
        argv=tuple(word or "" for word in details.details_argv) or script.argv,
        submit_line=details.details_submit_line or script.submit_line,
    )


def _given(value: int, *unset: int) -> int | None:
    return None if value == 0 or value in unset else value


def with_totals(array: ArrayTask, record: JobRecord) -> ArrayTask:
    """An array with the number of its tasks, the first, the last and the step, as they were when it was submitted."""
    told = dict(each.split("=", 1) for each in record.job_details.details_env_sup if each and "=" in each)
    changes = {
        field: int(told[f"SLURM_ARRAY_TASK_{name}"])
        for name, field in (("COUNT", "count"), ("MIN", "lowest"), ("MAX", "highest"), ("STEP", "step"))
        if told.get(f"SLURM_ARRAY_TASK_{name}", "").isdecimal()
    }
    return array.with_(**changes)

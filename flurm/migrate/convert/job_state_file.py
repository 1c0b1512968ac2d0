"""Reader of slurmctld's `job_state` file (24.05 and later), which has job details that no RPC reports.

The file holds a magic string, the protocol version, a timestamp and the last job ID. After a few bytes that vary by
version, job records in the stepmgr format follow until the end. Earlier versions use another layout, which is not
supported.
"""

import struct
from collections.abc import Container, Mapping

from flurm.core.records.bits import bit_indexes
from flurm.core.records.jobs import X11, ArrayTask, Job, JobSpec, Script
from protocol.codec import unpack_at
from protocol.constants import NO_VAL, NO_VAL8, NO_VAL16, WARN_SENT, JobFlag
from protocol.errors import DecodeError
from protocol.messages import JobInfo
from protocol.messages.stepmgr import JobRecord
from protocol.versions import Version

SavedJobs = Mapping[int, JobRecord]
"""Job records by job ID."""

_MAGIC = b"PROTOCOL_VERSION\0"
_LENGTH, _HEADER = struct.Struct(">I"), struct.Struct(">HQI")
_HEADER_GAPS = (8, 0, 4, 12, 16)
_DISTRIBUTION_UNKNOWN = 0x2000
_USES_PREFER = 2


def parse_job_state_file(data: bytes) -> dict[int, JobRecord]:
    """Return the records of a `job_state` file by job ID, or none unless the whole file can be parsed."""
    start = _LENGTH.size + len(_MAGIC)
    if data[:start] != _LENGTH.pack(len(_MAGIC)) + _MAGIC or len(data) < start + _HEADER.size:
        return {}
    version, _, _ = _HEADER.unpack_from(data, start)
    if version < Version.V24_05:
        return {}
    for gap in _HEADER_GAPS:
        try:
            records = _unpack_records(data, start + _HEADER.size + gap, version)
        except DecodeError:
            continue
        return {_job_id(record): record for record in records}
    return {}


def _unpack_records(data: bytes, offset: int, version: int) -> list[JobRecord]:
    """Decode the job records of slurmctld's `job_state` file from `offset` on. Raises DecodeError."""
    records = []
    while offset < len(data):
        record, offset = unpack_at(JobRecord, data, offset, version)
        records.append(record)
    return records


def _job_id(record: JobRecord) -> int:
    """Return the job ID of a `job_state` record, from whichever field its Slurm version uses."""
    return record.job_id or record.common.job_id or record.common.step_id.job_id


def find_saved_job(saved: SavedJobs, job_id: int, info: JobInfo) -> JobRecord | None:
    """Return a job's record from slurmctld's `job_state` file, or None if there is none.

    A record of another job with the same ID, whose submit time or user differs from `info`, does not count.
    """
    record = saved.get(job_id)
    if record is None or record.job_details.details_submit_time != info.submit_time:
        return None
    return record if info.user_id in (record.user_id, record.common.user_id) else None


def with_saved_options(spec: JobSpec, record: JobRecord, info: JobInfo) -> JobSpec:
    """Return an imported job's spec with the options that only slurmctld's `job_state` file records."""
    details = record.job_details
    # For a held job, the maximum node count in `info` is only an estimate.
    max_nodes = (
        None if info.bitflags & JobFlag.IMPLICIT_MAX_NODES else _none_if_unset(details.details_max_nodes, NO_VAL)
    )
    counts = details.details_job_size_bitmap
    inherits_sharing = details.details_share_res == NO_VAL8 and not details.details_whole_node
    return spec.with_(
        exclusive=None if inherits_sharing else spec.exclusive,
        node_counts=tuple(bit_indexes(counts.mask)) if counts else spec.node_counts,
        max_nodes=max_nodes and max(max_nodes, spec.min_nodes),
        segment_size=spec.segment_size or details.details_segment_size,
        open_mode=details.details_open_mode,
        overcommit=bool(details.details_overcommit),
        acctg_freq=details.details_acctg_freq,
        cpu_bind=details.details_cpu_bind,
        cpu_bind_type=_none_if_unset(details.details_cpu_bind_type, NO_VAL16),
        mem_bind=details.details_mem_bind,
        mem_bind_type=_none_if_unset(details.details_mem_bind_type, NO_VAL16),
        task_distribution=_none_if_unset(details.details_task_dist, NO_VAL, _DISTRIBUTION_UNKNOWN),
        kill_on_node_fail=bool(record.kill_on_node_fail),
        wait_all_nodes=_none_if_unset(record.wait_all_nodes, NO_VAL16),
        warn_flags=record.warn_flags & ~WARN_SENT,
        warn_signal=record.warn_signal,
        warn_time_s=record.warn_time,
        spank_environment=tuple(entry for entry in record.spank_job_env if entry),
    )


def with_saved_choices(job: Job, record: JobRecord, partitions: Container[str]) -> Job:
    """Return the job with its original partition list, its --prefer, and whether its --signal was sent.

    Clients see only the partition that a started job got, and see its preference as its constraint.
    """
    spec, details = job.spec, record.job_details
    requested = tuple(name for name in (record.partition or "").split(",") if name in partitions)
    if len(spec.partitions) == 1 and job.partition in requested:
        spec = spec.with_(partitions=requested)
    if details.features_use == _USES_PREFER:
        spec = spec.with_(features=details.details_features, prefer=details.details_prefer)
        job = job.with_(got_preferred=True)
    is_warned = record.warn_flags & WARN_SENT and not job.is_pending
    return job.with_(spec=spec, warned_s=job.end_s if is_warned else job.warned_s)


def with_client_address(spec: JobSpec, record: JobRecord) -> JobSpec:
    """Return an allocation's spec with the address of its salloc or srun and its X11 settings."""
    details = record.job_details
    display = details.details_x11_magic_cookie or "", details.details_x11_target or "", details.details_x11_target_port
    return spec.with_(
        response_host=record.resp_host,
        response_port=record.alloc_resp_port,
        notice_port=record.other_port,
        x11=X11(details.details_x11, *display) if details.details_x11 else None,
    )


def with_saved_argv(script: Script, record: JobRecord) -> Script:
    """Return an imported job's script record with the arguments and submit line from `job_state`."""
    details = record.job_details
    return script.with_(
        argv=tuple(arg or "" for arg in details.details_argv) or script.argv,
        submit_line=details.details_submit_line or script.submit_line,
    )


def _none_if_unset(value: int, *unset: int) -> int | None:
    """Return `value`, or None if it is 0 or one of the `unset` markers."""
    return None if value == 0 or value in unset else value


def with_submitted_range(array: ArrayTask, record: JobRecord) -> ArrayTask:
    """Return the array record with the task count, minimum, maximum and step from its submission."""
    env = dict(entry.split("=", 1) for entry in record.job_details.details_env_sup if entry and "=" in entry)
    changes = {
        field: int(env[f"SLURM_ARRAY_TASK_{name}"])
        for name, field in (("COUNT", "count"), ("MIN", "lowest"), ("MAX", "highest"), ("STEP", "step"))
        if env.get(f"SLURM_ARRAY_TASK_{name}", "").isdecimal()
    }
    return array.with_(**changes)

"""Arguments and results of the functions in burst_buffer.lua, which `flurm.controller.scripts.burst_buffer` runs.

Arguments are strings in the order that Slurm has used since 23.02. The arguments of 22.05 are a prefix of these, except
for slurm_bb_get_status, which had no uid and gid.
"""

from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

import msgspec

from flurm.bridge.burst_buffer.directives import MAX_BUFFER_BYTES, expand_directives
from flurm.bridge.info.jobs import job_info
from flurm.core.commands import BufferCallDone
from flurm.core.records.burst_buffer import BufferFunction, BufferPool
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.slurm.sanitize import restore_record, restore_text
from protocol.constants import ShowFlag
from protocol.versions import Version

MAX_POOLS, MAX_ERROR_LENGTH = 1000, 1024
"""Bounds on the script output that is written to the replicated log."""
_DEFAULT_ARGUMENTS = "job_id script uid gid job_info"
_ARGUMENTS = {
    BufferFunction.JOB_PROCESS: "script uid gid job_info",
    BufferFunction.SETUP: "job_id uid gid pool size script job_info",
    BufferFunction.REAL_SIZE: "job_id uid gid job_info",
    BufferFunction.PATHS: "job_id script path_file uid gid job_info",
    BufferFunction.TEARDOWN: "job_id script hurry uid gid",
}
_USES_ORIGINAL_SCRIPT = (
    BufferFunction.JOB_PROCESS,
    BufferFunction.PATHS,
    BufferFunction.PRE_RUN,
    BufferFunction.TEARDOWN,
)
"""If the directives contain a %, all other functions get only the expanded directives."""
_Count = Annotated[int, msgspec.Meta(ge=0)]


class ScriptCall(NamedTuple):
    """A call to a function of burst_buffer.lua.

    Each argument is a string, a dictionary of job fields, or a list that holds a key of `files` or "path_file".
    """

    function: BufferFunction
    arguments: tuple[object, ...] = ()
    files: dict[str, str] = {}


class ScriptResult(NamedTuple):
    """The return value of a burst_buffer.lua function, or its error message if `has_failed` is set."""

    has_failed: bool
    text: str | None = None
    path_file: str = ""


class _ReportedPool(msgspec.Struct):
    """One pool in the JSON that slurm_bb_pools returns."""

    id: Annotated[str, msgspec.Meta(max_length=255)]
    quantity: _Count = 0
    granularity: _Count = 1
    free: _Count | None = None


class _ReportedPools(msgspec.Struct):
    """The JSON document that slurm_bb_pools returns."""

    pools: Annotated[list[_ReportedPool], msgspec.Meta(max_length=MAX_POOLS)]


def build_job_call(
    function: BufferFunction, job: Job, cluster: Cluster, read_blob: Callable[[str], bytes]
) -> ScriptCall:
    """Build the call of a burst_buffer.lua function for a job.

    `read_blob` loads the job script by its digest; its errors propagate.
    """
    spec, buffer = job.spec, job.buffer
    values: dict[str, object] = {
        "job_id": str(job.id), "uid": str(spec.user_id), "gid": str(spec.group_id), "script": ["script"],
        "pool": spec.buffer_pool or "(null)", "size": str(buffer.size if buffer else 0), "path_file": ["path_file"],
        "hurry": "true" if buffer and buffer.in_hurry else "false", "job_info": _job_info_table(job, cluster),
    }  # fmt: skip
    files = {"script": f"#!/bin/bash\n{restore_text(spec.burst_buffer)}"}
    if job.script.digest is not None:
        files["script"] = read_blob(job.script.digest).decode("utf-8", "surrogateescape")
    if "%" in (spec.burst_buffer or "") and function not in _USES_ORIGINAL_SCRIPT:
        files["filled_in"] = restore_text(expand_directives(job))
    return ScriptCall(
        function, tuple(values[name] for name in _ARGUMENTS.get(function, _DEFAULT_ARGUMENTS).split()), files
    )


def _job_info_table(job: Job, cluster: Cluster) -> dict[str, Any]:
    """Return the `job_info` table that burst_buffer.lua receives, keyed by Slurm's field names.

    It lists all of the job's nodes even while the job is completing.
    """
    info = job_info(cluster, job.with_(completing=0), Version.V24_11, ShowFlag.DETAIL, lambda uid: job.spec.user_name)
    restore_record(info)
    fields = msgspec.structs.asdict(info) | {
        "user_name": job.spec.user_name, "min_mem_per_cpu": job.spec.memory_per_cpu_mib,
        "min_mem_per_node": job.spec.memory_per_node_mib, "gres_detail_cnt": len(info.gres_detail_str),
    }  # fmt: skip
    scalars = {name: value for name, value in fields.items() if isinstance(value, int | float | str)}
    return scalars | {"gres_detail_str": info.gres_detail_str or None}


def result_to_command(function: BufferFunction, run: int, result: ScriptResult, now_s: int) -> BufferCallDone:
    """Convert the result of a burst_buffer.lua function to the command that records it.

    `run` identifies the call that produced the result.
    """
    done, text = BufferCallDone(run, now_s=now_s), result.text or ""
    if result.has_failed:
        return done.with_(failure=text[:MAX_ERROR_LENGTH])
    match function:
        case BufferFunction.TEST_DATA_IN | BufferFunction.TEST_DATA_OUT:
            return done.with_(is_busy=text.upper() == "BUSY")
        case BufferFunction.REAL_SIZE if text.strip().isdecimal():
            return done.with_(size=min(int(text.strip()[:20]), MAX_BUFFER_BYTES))
        case BufferFunction.PATHS:
            lines = result.path_file.partition("\0")[0].split("\n")
            return done.with_(variables=tuple(line for line in lines if line.find("=") > 0))
        case BufferFunction.POOLS if text:
            try:
                pools = msgspec.json.decode(text, type=_ReportedPools).pools
            except msgspec.DecodeError as error:
                return done.with_(failure=f"expected JSON with pools: {error}"[:MAX_ERROR_LENGTH])
            return done.with_(pools=tuple({pool.id: _convert_pool(pool) for pool in pools}.values()))
    return done


def _convert_pool(reported: _ReportedPool) -> BufferPool:
    """Convert a burst buffer pool reported by slurm_bb_pools from units of its granularity to bytes."""
    unit = min(reported.granularity or 1, MAX_BUFFER_BYTES)
    unfree = None if reported.free is None else min(max(0, reported.quantity - reported.free) * unit, MAX_BUFFER_BYTES)
    return BufferPool(reported.id, min(reported.quantity * unit, MAX_BUFFER_BYTES), unit, unfree)

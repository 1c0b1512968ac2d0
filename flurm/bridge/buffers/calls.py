"""What a function of burst_buffer.lua is given, and what is made of its answer; see `actors.programs.buffers`.

Arguments are texts, in the order that Slurm has had since 23.02. Those of 22.05 are the first of the same, but for
slurm_bb_get_status, which had no uid and gid.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

import msgspec

from flurm.bridge.buffers.directives import LARGEST, filled_in
from flurm.bridge.readable import as_given, give_back
from flurm.bridge.shown.jobs import job_info
from flurm.core.commands import BufferCallDone
from flurm.core.records.buffers import Function, Pool
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol.constants import ShowFlag
from protocol.versions import Version

__all__ = ["Answered", "Asked", "command_of", "of_job"]

MOST_POOLS, MOST_TOLD = 1000, 1024
"""What goes into the log is bounded: pools, and the characters of a failure."""
_OF_DATA = "job_id script uid gid job_info"
_ARGUMENTS = {
    Function.JOB_PROCESS: "script uid gid job_info",
    Function.SETUP: "job_id uid gid pool size script job_info",
    Function.REAL_SIZE: "job_id uid gid job_info",
    Function.PATHS: "job_id script path_file uid gid job_info",
    Function.TEARDOWN: "job_id script hurry uid gid",
}
_AS_SUBMITTED = (Function.JOB_PROCESS, Function.PATHS, Function.PRE_RUN, Function.TEARDOWN)
"""The others are given the directives alone, filled in, where these have a %."""
_Count = Annotated[int, msgspec.Meta(ge=0)]


class Asked(NamedTuple):
    """A call. An argument is a text, the fields of a job, or a list with the name of one of `files`, or "path_file"."""

    function: Function
    arguments: tuple[object, ...] = ()
    files: dict[str, str] = {}


class Answered(NamedTuple):
    """What a function has returned; or why it has not."""

    has_failed: bool
    text: str | None = None
    path_file: str = ""


class _ToldPool(msgspec.Struct):
    id: Annotated[str, msgspec.Meta(max_length=255)]
    quantity: _Count = 0
    granularity: _Count = 1
    free: _Count | None = None


class _ToldPools(msgspec.Struct):
    pools: Annotated[list[_ToldPool], msgspec.Meta(max_length=MOST_POOLS)]


def of_job(function: Function, job: Job, cluster: Cluster, read_blob: Callable[[str], bytes]) -> Asked:
    """The call of a function for a job. Raises what `read_blob` does."""
    spec, buffer = job.spec, job.buffer
    given: dict[str, object] = {
        "job_id": str(job.id), "uid": str(spec.user_id), "gid": str(spec.group_id), "script": ["script"],
        "pool": spec.buffer_pool or "(null)", "size": str(buffer.size if buffer else 0), "path_file": ["path_file"],
        "hurry": "true" if buffer and buffer.in_hurry else "false", "job_info": _fields(job, cluster),
    }  # fmt: skip
    files = {"script": f"#!/bin/bash\n{as_given(spec.burst_buffer)}"}
    if job.script.digest is not None:
        files["script"] = read_blob(job.script.digest).decode("utf-8", "surrogateescape")
    if "%" in (spec.burst_buffer or "") and function not in _AS_SUBMITTED:
        files["filled_in"] = as_given(filled_in(job))
    return Asked(function, tuple(given[name] for name in _ARGUMENTS.get(function, _OF_DATA).split()), files)


def _fields(job: Job, cluster: Cluster) -> dict[str, Any]:
    """The job as clients see it, by Slurm's names; with all its nodes, also while it completes."""
    info = job_info(cluster, job.with_(completing=0), Version.V24_11, ShowFlag.DETAIL, lambda uid: job.spec.user_name)
    give_back(info)
    found = msgspec.structs.asdict(info) | {
        "user_name": job.spec.user_name, "min_mem_per_cpu": job.spec.memory_per_cpu_mib,
        "min_mem_per_node": job.spec.memory_per_node_mib, "gres_detail_cnt": len(info.gres_detail_str),
    }  # fmt: skip
    plain = {name: value for name, value in found.items() if isinstance(value, int | float | str)}
    return plain | {"gres_detail_str": info.gres_detail_str or None}


def command_of(function: Function, run: int, answered: Answered, now_s: int) -> BufferCallDone:
    """What is written down of a call."""
    done, text = BufferCallDone(run, now_s=now_s), answered.text or ""
    if answered.has_failed:
        return done.with_(failure=text[:MOST_TOLD])
    match function:
        case Function.TEST_DATA_IN | Function.TEST_DATA_OUT:
            return done.with_(is_busy=text.upper() == "BUSY")
        case Function.REAL_SIZE if text.strip().isdecimal():
            return done.with_(size=min(int(text.strip()[:20]), LARGEST))
        case Function.PATHS:
            lines = answered.path_file.partition("\0")[0].split("\n")
            return done.with_(variables=tuple(line for line in lines if line.find("=") > 0))
        case Function.POOLS if text:
            try:
                told = msgspec.json.decode(text, type=_ToldPools).pools
            except msgspec.DecodeError as wrong:
                return done.with_(failure=f"expected JSON with pools: {wrong}"[:MOST_TOLD])
            return done.with_(pools=tuple({each.id: _pool(each) for each in told}.values()))
    return done


def _pool(told: _ToldPool) -> Pool:
    unit = min(told.granularity or 1, LARGEST)
    unfree = None if told.free is None else min(max(0, told.quantity - told.free) * unit, LARGEST)
    return Pool(told.id, min(told.quantity * unit, LARGEST), unit, unfree)

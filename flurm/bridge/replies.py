"""Answers to requests that change something: a core reply becomes the message that slurmctld sends in its place."""

from __future__ import annotations

import errno as system
from enum import Enum, auto

from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.bridge.step_ids import selected
from flurm.core.effects import CrontabSet, Done, NodeTaken, Rejected, Reply, Reserved, Result, Results, Submitted
from flurm.core.jobs.targets import describe, parse_target
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.memo import Memo
from protocol import messages as wire
from protocol.constants import BATCH_STEP, NO_VAL, KillFlag, MessageType
from protocol.errno import Errno, errno_text
from protocol.versions import Version

__all__ = [
    "NO_CHANGE", "STANDBY", "Form", "code_of", "errno_of_unavailable", "is_unchanged", "number", "to_wire",
    "with_words",
]  # fmt: skip


class Form(Enum):
    """How a request is answered that comes to nothing but success or refusal."""

    NUMBER = auto()
    """A number; for array tasks with different outcomes a list of them."""
    TEXT = auto()
    """The same; from 23.02 on with a text, even an empty one."""
    NEWER_TEXT = auto()
    """A number; a text beside it only from 23.02 on."""
    ONE_NUMBER = auto()
    """One number even for an array: success where any task took it."""
    JOBS = auto()
    """A list of the jobs that did not take it; of the others too where the request says so."""
    RESOURCES = auto()
    """Which resources are tracked."""
    ALLOCATION = auto()
    """What the new job has got, or that it waits; a number where it is refused."""
    UNLESS_BUSY = auto()
    """A number. A node daemon of 22.05 takes any error as the end of the matter, and a connection that closes as a
    failure to be tried again: so it closes where the controller is too busy."""
    NONE = auto()
    """Nobody waits for the outcome. Newer senders want a 0 at once; older ones close without reading an answer."""


def number(code: int) -> Answer:
    """The answer that is an error number, or 0."""
    return MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(int(code) & 0xFFFFFFFF)


_MOST_AHEAD_S = 600
"""Controllers whose clocks are further apart do not both take the credentials of one client."""
NO_CHANGE = number(Errno.SLURM_NO_CHANGE_IN_DATA)


def is_unchanged(last_update_s: int, changed_s: int, now_s: int) -> bool:
    """Whether a client that was told everything at `last_update_s` would learn nothing new.

    A time that is soon to come is that of a controller whose clock is ahead, and says nothing about changes here.
    """
    return last_update_s > changed_s and not now_s < last_update_s <= now_s + _MOST_AHEAD_S


STANDBY = int(Errno.ESLURM_IN_STANDBY_USE_BACKUP)
"""Said by a controller that is not in charge: clients go on to the next one. After ESLURM_IN_STANDBY_MODE those of
22.05 sleep for a minute first."""


def errno_of_unavailable(reason_name: str) -> int:
    """The error number for a command that could not be written down (`flurm.raft.effects.RejectReason`)."""
    return _UNAVAILABLE.get(reason_name, STANDBY)


_UNAVAILABLE = {
    "STORAGE_FULL": system.ENOSPC,
    "BUSY": system.EAGAIN,
    "NOT_LEADER": STANDBY,
    "STORAGE_FAILED": int(Errno.ESLURM_WRITING_TO_FILE),
    "TOO_LARGE": int(Errno.ESLURM_PATHNAME_TOO_LONG),
}


def to_wire(form: Form, reply: Reply, context: Context, asked: object = None) -> Answer:
    """The message type and record of the answer to a request that is answered in this form."""
    match reply:
        case Submitted(job_id, message):
            return MessageType.RESPONSE_SUBMIT_BATCH_JOB, _submitted(job_id, message)
        case Reserved(name):
            return MessageType.RESPONSE_CREATE_RESERVATION, wire.ReservationName(name)
        case CrontabSet():
            return MessageType.RESPONSE_UPDATE_CRONTAB, _crontab_set(reply)
        case Rejected(code, text):
            return _code(form, code_of(code), text, context)
        case Results(results) if form is Form.JOBS:
            return MessageType.RESPONSE_KILL_JOBS, _killed(results, asked)
        case Results(results) if form is Form.ONE_NUMBER:
            return _code(form, _common_code(results), None, context)
        case Results(results):
            return MessageType.RESPONSE_JOB_ARRAY_ERRORS, _array_errors(results)
        case NodeTaken(name):
            return MessageType.RESPONSE_NODE_REGISTRATION, _registered(context, name)
        case Done() if form is Form.RESOURCES:
            return MessageType.RESPONSE_NODE_REGISTRATION, _registered(context)
    return _code(form, 0, None, context)


def with_words(answer: Answer, words: str) -> Answer:
    """With what job submit plugins have said of a change that they let pass. Of an array it stands with the tasks that
    took the change: clients show a text in place of a refusal's own."""
    match answer[1]:
        case wire.ReturnCodeText() as told:
            told.err_msg = f"{words}\n{told.err_msg or errno_text(told.return_code)}" if told.return_code else words
        case wire.JobArrayErrors() as told:
            for each in told.job_array:
                each.err_msg = each.err_msg if each.error_code else words
    return answer


def code_of(refusal: Refusal) -> int:
    """The number of a refusal: Slurm's where the name is one of Slurm's, else the system's."""
    known = Errno.__members__.get(refusal.value)
    return int(known) & 0xFFFFFFFF if known is not None else int(getattr(system, refusal.value))


def _code(form: Form, code: int, text: str | None, context: Context) -> Answer:
    is_newer = context.version >= Version.V23_02
    if (text and (is_newer or form is not Form.NEWER_TEXT)) or (form is Form.TEXT and is_newer):
        return MessageType.RESPONSE_SLURM_RC_MSG, wire.ReturnCodeText(return_code=code, err_msg=text)
    return number(code)


def _common_code(results: tuple[Result, ...]) -> int:
    codes = [code_of(each.code) if each.code else 0 for each in results]
    return 0 if 0 in codes else codes[0]


def _submitted(job_id: int, message: str | None) -> wire.SubmitResponse:
    step = wire.StepId(job_id=job_id, step_id=BATCH_STEP, step_het_comp=NO_VAL)
    return wire.SubmitResponse(job_id=job_id, step=step, job_submit_user_msg=message)


def _crontab_set(reply: CrontabSet) -> wire.CrontabUpdateResponse:
    if reply.refusal is None:
        return wire.CrontabUpdateResponse(jobids=list(reply.job_ids))
    lines = "{}-{}".format(*reply.lines) if reply.lines else None
    return wire.CrontabUpdateResponse(reply.refusal.text, failed_lines=lines, return_code=code_of(reply.refusal.code))


def _array_errors(results: tuple[Result, ...]) -> wire.JobArrayErrors:
    """Tasks with the same outcome are told together, as scontrol prints them: `12_0-3,7`."""
    tasks: dict[tuple[int, int], int] = {}
    for each in results:
        target, code = parse_target(each.target), code_of(each.code) if each.code else 0
        if target is not None:
            tasks[target.job_id, code] = tasks.get((target.job_id, code), 0) | (target.tasks or 0)
    in_order = sorted(tasks.items(), key=lambda item: item[1] & -item[1])
    errors = [
        wire.JobArrayError(error_code=code, job_array_id=f"{job_id}_{describe(mask)}" if mask else str(job_id))
        for (job_id, code), mask in in_order
    ]
    return wire.JobArrayErrors(job_array=errors)


def _killed(results: tuple[Result, ...], asked: object) -> wire.KillJobsResponse:
    """What went wrong; the rest only for `scancel --verbose`, which prints a line for each."""
    jobs, is_verbose = [], isinstance(asked, wire.KillJobs) and asked.flags & KillFlag.JOBS_VERBOSE
    for each in results:
        if (each.code is None and not is_verbose) or (target := parse_target(each.target)) is None:
            continue
        code = 0 if each.code is None else code_of(each.code)
        text = errno_text(code) if code else None
        jobs.append(wire.KillJobResult(code, text, selected(target), real_job_id=target.job_id))
    return wire.KillJobsResponse(jobs=jobs)


_TRACKED = Memo[None, list[wire.DbTresNoalloc]]("node_order shape_version")
"""It takes a look at every node, and every node asks."""


def _registered(context: Context, name: str | None = None) -> wire.NodeRegistrationResponse:
    """What node daemons are told at their start: which resources are tracked, by Slurm's fixed numbers."""
    known = _TRACKED.of(context.cluster)
    if None not in known:
        known[None] = _tracked(context.cluster)
    return wire.NodeRegistrationResponse(tres_list=known[None], node_name=name)


def _tracked(cluster: Cluster) -> list[wire.DbTresNoalloc]:
    nodes = cluster.nodes.values()
    cpus = sum(node.cpus for node in nodes)
    rows = (
        (1, "cpu", None, cpus),
        (2, "mem", None, sum(node.real_memory_mib for node in nodes)),
        (3, "energy", None, 0),
        (4, "node", None, len(cluster.nodes)),
        (5, "billing", None, cpus),
        (6, "fs", "disk", 0),
        (7, "vmem", None, 0),
        (8, "pages", None, 0),
    )
    return [wire.DbTresNoalloc(id=number, type=kind, name=name, count=count) for number, kind, name, count in rows]

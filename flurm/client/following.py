"""A batch job seen from afar: how it stands, what it has written, how it has ended.

For `flurm run`, `logs` and `wait`, and for Python. A job of a federation is followed to the sibling that runs it.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import BinaryIO

from flurm.bridge import states
from flurm.client import federation, jobs
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.named_jobs import is_range, narrowed, target_of, tasks_of
from flurm.client.steps.ends import exit_status
from flurm.client.struck_out import Roll
from flurm.client.written import STREAMS, Output, is_configuring, path_of
from flurm.core.records.enums import Reason
from protocol import messages as wire
from protocol.constants import NO_VAL, JobReason, JobState, JobStateFlag, MessageType, ShowFlag
from protocol.errno import Errno

__all__ = [
    "all_of",
    "end_of",
    "kill",
    "known_of",
    "one_with_a_script",
    "pauses",
    "records_of",
    "show_output",
    "show_outputs",
    "status_of",
    "summary",
]

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.02, 1.0
WAITS_S = 1.0
"""Why a job waits is said after so long."""


def records_of(name: str, controller: Controller) -> list[wire.JobInfo]:
    """The job of this name: all its records, or those of `12_3`, `12_[3-5]`, `12+1`. Raises Refused."""
    return _named(name, lambda job_id: _shown(job_id, controller))


def known_of(name: str, controller: Controller) -> list[wire.JobInfo]:
    """As `records_of`, with what the history has of the records that the controller has forgotten."""
    return _named(name, lambda job_id: _shown(job_id, controller), lambda job_id: _remembered(job_id, controller))


def all_of(controller: Controller, uid: int | None = None) -> list[wire.JobInfo]:
    """The records that the controller has of a user's jobs, or of everybody's. Raises Refused."""
    if uid is None:
        everybodys = wire.JobInfoRequest(show_flags=int(ShowFlag.ALL))
        return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, everybodys).jobs
    his = wire.UserJobsRequest(uid, int(ShowFlag.ALL))
    return controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_USER_INFO, his).jobs


def pauses(longest_s: float = LONGEST_PAUSE_S) -> Iterator[float]:
    """How long to wait between two looks at a job: ever longer."""
    pause_s = FIRST_PAUSE_S
    while True:
        yield (pause_s := min(pause_s * 1.2, longest_s))


def end_of(names: list[str], controller: Controller, say: Callable[[str], None]) -> Iterator[wire.JobInfo]:
    """The records of these jobs as they end: one that ends early may be forgotten before the others have."""
    told: set[tuple[str, str]] = set()
    for waited in _looks(names, controller, say):
        for name, found in list(waited.items()):
            for job in filter(jobs.is_pending, found):
                if (reason := jobs.reason_word(job.state_reason)) in _STUCK and (name, reason) not in told:
                    told.add((name, reason))
                    say(f"job {jobs.job_id_text(job)} will not start without intervention: {jobs.reason(job)}")
            if all(map(jobs.is_over, found)):
                del waited[name]
                for job in sorted(found, key=lambda job: job.array_task_id):
                    if job.job_state & JobStateFlag.STAGE_OUT:
                        its = jobs.job_id_text(job)
                        say(
                            f"job {its} has ended, but its burst buffer data has not been staged "
                            f"out: {jobs.reason(job)}"
                        )
                    yield job


def kill(name: str, controller: Controller, number: int = signal.SIGKILL, flags: int = 0) -> None:
    """Cancel a job, or send it another signal. Raises Refused."""
    asked = wire.KillStep(wire.StepId(0, NO_VAL, NO_VAL, NO_VAL), name, signal=int(number), flags=int(flags))
    controller.ask(MessageType.REQUEST_KILL_JOB, asked)


def status_of(job: wire.JobInfo) -> int:
    """The exit status of its script as a shell would have it; 1 where the job has failed without one."""
    return exit_status(job.exit_code) or int(jobs.base(job) != JobState.COMPLETE)


def summary(job: wire.JobInfo) -> str:
    """Id, state and exit status."""
    return f"{jobs.job_id_text(job)} {states.job_state(job.job_state)} {status_of(job)}"


def show_output(
    name: str, controller: Controller, say: Callable[[str], None], *, follows: bool, output: Output | None = None
) -> wire.JobInfo:
    """Write what a job has written, or all until it is over; the job as it was last. Raises Refused, CommandError."""
    output, said, began_s = output or Output(controller), "", time.monotonic()
    for waited in _looks([name], controller, say) if follows else [{name: known_of(name, controller)}]:
        job = one_with_a_script(name, waited[name])
        is_last = jobs.is_over(job) or not follows
        is_early = _is_made_ready(job)
        if (is_early or jobs.is_pending(job)) and (is_last or time.monotonic() > began_s + WAITS_S):
            reason = "its nodes are being prepared" if is_early else jobs.reason(job)
            has_reason = reason != "None"  # the scheduler has yet to look at it
            if reason != said and (has_reason or not follows):
                is_stuck = follows and jobs.reason_word(job.state_reason) in _STUCK
                does = "will not start without intervention" if is_stuck else "is pending"
                say(f"job {name} {does}" + f": {(said := reason)}" * has_reason)
        if not follows and jobs.is_pending(job):
            _tell_of_last_run(job, say)
        for stream in STREAMS:
            to: BinaryIO = getattr(sys, stream).buffer
            for piece in output.news(job, stream, must=is_last and not is_early):
                to.write(piece)
                to.flush()
        if is_last:
            break
    return job


def show_outputs(name: str, controller: Controller, say: Callable[[str], None], *, follows: bool) -> None:
    """As `show_output`; of a range of tasks, that of one after the other."""
    if not is_range(target_of(name)):
        _show_or_explain(name, controller, say, follows)
        return
    found = next(_looks([name], controller, say))[name] if follows else known_of(name, controller)
    waiting = [] if follows else [job for job in found if jobs.is_pending(job)]
    missing = []
    for task in sorted(task for job in found if follows or not jobs.is_pending(job) for task in tasks_of(job)):
        its = f"{found[0].array_job_id}_{task}"
        say(f"job {its}:")
        try:
            _show_or_explain(its, controller, say, follows)
        except CommandError as error:
            say(str(error))
            missing.append(task)
    for job in waiting:
        say(f"job {jobs.job_id_text(job)} is pending" + f": {jobs.reason(job)}" * (jobs.reason(job) != "None"))
    if missing:
        raise CommandError(f"cannot read the output of array tasks {found[0].array_job_id}_[{jobs.ranges(missing)}]")


def one_with_a_script(name: str, found: list[wire.JobInfo]) -> wire.JobInfo:
    """The record that has the output of this name. Raises CommandError."""
    if (whole := found[0].het_job_id) and not (found := [job for job in found if job.job_id == whole]):
        raise CommandError(f"job {name} is a component of heterogeneous job {whole}; specify {whole} to see the output")
    if target_of(name).tasks is None and (len(found) > 1 or found[0].array_task_str):
        first = min((task for job in found for task in tasks_of(job)), default=1)
        raise CommandError(f"job {name} is an array: specify one of its tasks, such as {found[0].array_job_id}_{first}")
    if not found[0].batch_flag:
        raise CommandError(f"job {name} is not a batch job, so its output goes to srun; try `flurm sattach {name}.0`")
    return found[0]


def _show_or_explain(name: str, controller: Controller, say: Callable[[str], None], follows: bool) -> None:
    job = show_output(name, controller, say, follows=follows)
    if jobs.base(job) in _ENDS_IN_THE_QUEUE and not job.batch_host:
        say(f"job {name} {_ENDS_IN_THE_QUEUE[jobs.base(job)]} while pending")
        _tell_of_last_run(job, say)


def _tell_of_last_run(job: wire.JobInfo, say: Callable[[str], None]) -> None:
    if job.restart_cnt and os.access(path := path_of(job, "stdout"), os.F_OK):
        say(f"the job was requeued; the output of its previous run is in {path}")


def _is_made_ready(job: wire.JobInfo) -> bool:
    """While the Prolog runs on some of its nodes, the script may have begun on the first."""
    return is_configuring(job) or (jobs.base(job) == JobState.RUNNING and job.state_reason == JobReason.PROLOG)


def _named(name: str, *sources: Callable[[int], list[wire.JobInfo]]) -> list[wire.JobInfo]:
    """The records of this name. A later source is asked where they are missing, or may be: tasks of an array that is
    over have ended one by one."""
    target = target_of(name)
    found: dict[int, wire.JobInfo] = {}
    for source in sources:
        for job in narrowed(source(target.job_id), target):
            found.setdefault(job.job_id, job)
        are_several = target.tasks is None or is_range(target)
        is_array = are_several and any(job.array_job_id == target.job_id for job in found.values())
        if found and not (is_array and all(map(jobs.is_over, found.values()))):
            break
    if not found:
        raise Refused(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name}: the job does not exist or has been purged")
    return list(found.values())


def _shown(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    asked = wire.JobIdRequest(job_id=job_id, show_flags=int(ShowFlag.ALL | ShowFlag.STRUCK_OUT))
    try:
        found = controller.fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO_SINGLE, asked).jobs
    except Refused as error:
        if error.number == Errno.ESLURM_INVALID_JOB_ID:
            return []
        raise
    return [federation.followed(job, controller) for job in found]


def _remembered(job_id: int, controller: Controller) -> list[wire.JobInfo]:
    from flurm.client.remembered import remembered

    return remembered(job_id, controller)


def _looks(
    names: list[str], controller: Controller, say: Callable[[str], None]
) -> Iterator[dict[str, list[wire.JobInfo]]]:
    """The records by name, ever more rarely, until the caller has taken all out.

    Controllers may be away meanwhile. Where they are from the first, that is said: the cluster may not run at all.
    """
    rolls = {name: Roll() for name in names}
    waited: dict[str, list[wire.JobInfo]] = {name: [] for name in names}
    is_first = True
    for pause_s in pauses():
        try:
            waited = {name: rolls[name].called(name, controller, known_of) for name in waited}
        except Refused as error:
            if not error.passes:
                raise
            if is_first:
                say(f"{error}; retrying until a controller responds")
        else:
            yield waited
        if not waited:
            return
        is_first = False
        time.sleep(pause_s)


_STUCK = (
    Reason.DEPENDENCY_NEVER_SATISFIED, Reason.HELD_USER, Reason.HELD_ADMIN, Reason.BAD_CONSTRAINTS,
    Reason.PARTITION_TIME_LIMIT, Reason.PARTITION_NODE_LIMIT, Reason.PARTITION_CONFIG, Reason.TOO_MUCH_MEMORY,
    Reason.RESERVATION_DELETED, Reason.BURST_BUFFER_OPERATION, Reason.ACCOUNT_NOT_ALLOWED, Reason.QOS_NOT_ALLOWED,
    Reason.INVALID_ACCOUNT, Reason.INVALID_QOS, "AssocMaxWallDurationPerJobLimit", "QOSMaxWallDurationPerJobLimit",
)  # fmt: skip
"""Reasons that last until somebody does something."""
_ENDS_IN_THE_QUEUE: dict[int, str] = {JobState.CANCELLED: "was cancelled", JobState.DEADLINE: "missed its deadline"}

"""scancel: cancel or signal jobs, tasks of arrays and steps, named by id or picked by what they are."""

from __future__ import annotations

import os
import re
import signal as signals
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from flurm.bridge.states import job_state_named
from flurm.bridge.step_ids import job_name
from flurm.bridge.users import uid_of
from flurm.client import clusters, federation
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.hostfiles import names_in
from flurm.client.jobs import ids_in, job_id_text, on_node, ranges, task_ids
from flurm.client.options import Argument, flag, parse, says_no, takes
from flurm.client.squeue.arrays import narrowed
from flurm.core.jobs.targets import parse_target
from flurm.core.records.bits import bits_of
from flurm.core.records.case import lowered
from protocol.constants import JOB_STATE_END, NO_VAL, JobState, KillFlag, MessageType, ShowFlag, SpecialStep
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.messages import (
    JobInfo,
    JobInfoRequest,
    JobInfoResponse,
    KillJobs,
    KillJobsResponse,
    KillStep,
    StepId,
    UserJobsRequest,
)

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    takes("account", "A", variable="SCANCEL_ACCOUNT"),
    flag("batch", "b", variable="SCANCEL_BATCH"),
    flag("ctld", ""),
    flag("cron", "c", variable="SCANCEL_CRON"),
    flag("full", "f", variable="SCANCEL_FULL"),
    flag("help", ""),
    flag("hurry", "H", variable="SCANCEL_HURRY"),
    flag("interactive", "i", variable="SCANCEL_INTERACTIVE"),
    takes("clusters", "M", "clusters"),
    flag("me", ""),
    takes("name", "n", "jobname", "name", variable="SCANCEL_NAME"),
    takes("nodelist", "w"),
    takes("partition", "p", variable="SCANCEL_PARTITION"),
    takes("qos", "q", variable="SCANCEL_QOS"),
    flag("quiet", "Q"),
    takes("reservation", "R"),
    takes("sibling", ""),
    takes("signal", "s"),
    takes("state", "t", "state", variable="SCANCEL_STATE"),
    flag("usage", ""),
    takes("user", "u", variable="SCANCEL_USER"),
    flag("verbose", "v", variable="SCANCEL_VERBOSE"),
    flag("version", "V"),
    takes("wckey", "", variable="SCANCEL_WCKEY"),
)
_ID = re.compile(r"(\d+)(?:_(\*|\d+|\[[\d,:%-]+\])|\+(\d+))?(?:\.(\d+|batch|extern))?")
_FILTERS = ("account", "name", "nodelist", "partition", "qos", "reservation", "state", "user", "wckey")
_CANCELLABLE = (JobState.PENDING, JobState.RUNNING, JobState.SUSPENDED)
AT_ONCE = 1000
"""So many jobs are cancelled by one request."""
TASKS_AT_ONCE = 10_000
"""So many waiting tasks are named in one text, which a controller takes only up to some length."""
_OVER = (Errno.ESLURM_ALREADY_DONE, Errno.ESLURM_INVALID_JOB_ID)


class Request(msgspec.Struct):
    """A command line, understood."""

    options: dict[str, str | None]
    targets: list[str]
    signal: int
    flags: int
    is_local: bool = False
    """Whether the jobs of siblings are not looked at."""

    @property
    def filters(self) -> bool:
        """Whether jobs are picked by what they are."""
        return any(name in self.options for name in _FILTERS) or "interactive" in self.options


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Cancel or signal and return the exit status."""
    request = understand(argv)
    named = clusters.named("scancel", request.options, controller)
    request.is_local = bool(named)
    return max([_cancel(request, each) for each in named or [controller()]])


def _cancel(request: Request, controller: Controller) -> int:
    steps = [target for target in request.targets if "." in target]
    worst = max([_step(request, target, controller) for target in steps], default=0)
    request = msgspec.structs.replace(request, targets=[target for target in request.targets if "." not in target])
    return worst if steps and not request.targets else max(worst, _jobs(request, controller))


def _step(request: Request, target: str, controller: Controller) -> int:
    """Cancel a step. The controller knows it by its job's own number, which is looked up for a task of an array."""
    job, _, step = target.partition(".")
    if not request.filters and (job.isdecimal() or step == "batch"):
        return _one(request, target, controller)
    found = _matching(msgspec.structs.replace(request, targets=[job]), controller)
    if not (found or request.filters):
        raise CommandError(f"scancel: error: Invalid job id {target}")
    chosen = [each for each in found if "interactive" not in request.options or _confirmed(each, step)]
    return max([_one(request, f"{each.job_id}.{step}", controller) for each in chosen], default=0)


def _jobs(request: Request, controller: Controller) -> int:
    if not request.filters:
        found = _matching(request, controller) if request.options.keys() >= {"ctld", "verbose"} else []
        told = [(target, list(_targets_of(_named_in(found, [target])))) for target in request.targets]
        return max([_one(request, target, controller, records) for target, records in told], default=0)
    chosen = _matching(request, controller)
    if "interactive" in request.options:
        return max([_one(request, each, controller) for each in _targets_of(filter(_confirmed, chosen))], default=0)
    targets = list(_targets_of(chosen))
    if "sibling" in request.options or any(job.fed_origin_str for job in chosen):  # each has to find its origin
        return max([_one(request, target, controller) for target in targets], default=0)
    parts = [targets[first : first + AT_ONCE] for first in range(0, len(targets), AT_ONCE)]
    return max([_together(request, part, controller) for part in parts], default=0)


def understand(argv: list[str]) -> Request:
    """Read the command line. Raises UsageError or CommandError."""
    given, operands = parse("scancel", OPTIONS, argv)
    given = [("user", str(os.getuid())) if name == "me" else (name, value) for name, value in given]
    options = _from_environment() | dict(given)
    targets = [word for operand in operands for word in _split(operand)]
    for word in targets:
        if not _ID.fullmatch(word):
            raise CommandError(f"scancel: error: Invalid job id {word}")
    if not targets and not any(name in options for name in _FILTERS):
        raise CommandError("scancel: error: No job identification provided")
    flags = KillFlag(0)
    if "batch" in options:
        flags |= KillFlag.JOB_BATCH
    if "full" in options:
        flags |= KillFlag.FULL_JOB
    if "hurry" in options:
        flags |= KillFlag.HURRY
    if "cron" in options:
        flags |= KillFlag.CRON
    if "state" in options:
        _check_state(options["state"] or "")
    if "user" in options:
        options["user"] = str(_uid(options["user"] or ""))
    if "/" in (path := options.get("nodelist") or ""):
        options["nodelist"] = names_in(path, "scancel", "--nodelist")
    if "nodelist" in options and not expand(options["nodelist"]):
        raise CommandError("scancel: error: --nodelist requires at least one node name")
    if options.get("sibling") == "":
        raise CommandError("scancel: error: --sibling requires a cluster name")
    return Request(options, targets, _signal(options.get("signal")), int(flags))


def _from_environment() -> dict[str, str | None]:
    """The options that variables stand for; one without an argument is off where its variable says so. An empty
    filter stays one: without it more jobs would be cancelled."""
    told = ((each, os.environ[each.variable]) for each in OPTIONS if each.variable in os.environ)
    return {
        each.dest: value for each, value in told if each.argument is Argument.REQUIRED or (value and not says_no(value))
    }


def _split(operand: str) -> list[str]:
    """One that names nothing, as an unset variable does, is kept to be refused: without it a filter means all jobs."""
    return ids_in(operand) or [operand]


def _check_state(words: str) -> None:
    for word in words.split(","):
        if job_state_named(word) not in _CANCELLABLE:
            raise CommandError(
                f"Invalid job state specified: {word}\nValid job states are PENDING, RUNNING, and SUSPENDED"
            )


def _uid(word: str) -> int:
    if (uid := uid_of(word)) is None:
        raise CommandError(f"scancel: error: Invalid user name: {word}")
    return uid


def _signal(word: str | None) -> int:
    if word is None:
        return int(signals.SIGKILL)
    if word.isdecimal() and int(word):
        return int(word)
    name = word.upper().removeprefix("SIG")
    try:
        return int(signals.Signals[f"SIG{name}"])
    except KeyError:
        raise CommandError(f"Unknown job signal: {word}") from None


def _matching(request: Request, controller: Controller) -> list[JobInfo]:
    flags, uid = int(ShowFlag.ALL | ShowFlag.LOCAL), request.options.get("user")
    kind = MessageType.REQUEST_JOB_INFO if uid is None else MessageType.REQUEST_JOB_USER_INFO
    asked = JobInfoRequest(show_flags=flags) if uid is None else UserJobsRequest(int(uid), flags)
    try:
        members = ([] if request.is_local else clusters.with_siblings(controller)) or [controller]
        found = federation.jobs_of(members, lambda each: each.fetch(JobInfoResponse, kind, asked).jobs)
    except Refused as error:
        raise CommandError(f"scancel: error: slurm_load_jobs error: {error}") from error
    nodes = set(expand(request.options.get("nodelist") or ""))
    found = [job for job in found if _fits(request.options, job) and (not nodes or on_node(job.nodes, nodes))]
    return list(_named_in(found, request.targets)) if request.targets else found


def _named_in(jobs: list[JobInfo], targets: list[str]) -> Iterator[JobInfo]:
    """Those that are named; of an array's waiting tasks those that are."""
    names, named_tasks = {each.removesuffix("_*") for each in targets}, defaultdict[int, set[int]](set)
    for target in filter(None, map(parse_target, names)):
        named_tasks[target.job_id].update(bits_of(target.tasks or 0))
    for job in jobs:
        tasks = named_tasks.get(job.array_job_id, set())
        if not names.isdisjoint(_names_of(job)) or job.array_task_id in tasks:
            yield job
        elif not tasks.isdisjoint(task_ids(job.array_task_str or "")):
            yield narrowed(job, tasks)


def _fits(options: dict[str, str | None], job: JobInfo) -> bool:
    if job.job_state & 0xFF not in _CANCELLABLE:
        return False
    uid = int(options["user"] or 0) if "user" in options else None
    states = options.get("state")
    return (
        (uid is None or job.user_id == uid)
        and _is(options, "name", job.name)
        and _is(options, "partition", job.partition)
        and _is_in_any_case(options, "account", job.account)
        and _is_in_any_case(options, "qos", job.qos)
        and _is(options, "reservation", job.resv_name)
        and (_is(options, "wckey", job.wckey) or _is(options, "wckey", _without_mark(job.wckey)))
        and (not states or job.job_state & 0xFF in [job_state_named(each) for each in states.split(",")])
    )


def _is(options: dict[str, str | None], name: str, value: str | None) -> bool:
    return name not in options or options[name] == value


def _without_mark(wckey: str | None) -> str | None:
    """A star marks the key that a job has by default."""
    return (wckey or "").removeprefix("*") or None


def _is_in_any_case(options: dict[str, str | None], name: str, value: str | None) -> bool:
    return name not in options or (value is not None and lowered(options[name] or "") == lowered(value))


def _names_of(job: JobInfo) -> set[str]:
    ids = {str(job.job_id), job_id_text(job)}
    if job.array_job_id:
        ids.add(str(job.array_job_id))
    return ids


def _targets_of(jobs: Iterable[JobInfo]) -> Iterator[str]:
    """Just these records: the id that an array's waiting tasks have would mean those that run as well."""
    for job in jobs:
        if tasks := task_ids(job.array_task_str or ""):
            for first in range(0, len(tasks), TASKS_AT_ONCE):
                yield f"{job.array_job_id}_[{ranges(tasks[first : first + TASKS_AT_ONCE])}]"
        elif job.array_job_id and job.array_task_id != NO_VAL:
            yield f"{job.array_job_id}_{job.array_task_id}"
        else:
            yield str(job.job_id)


def _confirmed(job: JobInfo, step: str = "") -> bool:
    what = f"step_id={job_id_text(job)}.{step}" if step else f"job_id={job_id_text(job)}"
    prompt = f"Cancel {what} name={job.name} partition={job.partition} [y/n]? "
    try:
        return input(prompt).strip().lower().startswith("y")
    except EOFError:
        return False


def _one(request: Request, target: str, controller: Controller, records: Sequence[str] = ()) -> int:
    """Cancel one job or step, which is announced as its `records` if there are any; 0 where that worked or there is
    nothing to cancel any more."""
    job, dot, step = target.partition(".")
    for each in records or [target]:
        _announce(request, each)
    nothing = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    try:
        if dot and step != "batch":
            number = int(SpecialStep.EXTERN if step == "extern" else step)
            at = StepId(job_id=int(job), step_id=number, step_het_comp=NO_VAL)
            record = KillStep(step_id=at, signal=request.signal, flags=request.flags)
            controller.ask(MessageType.REQUEST_CANCEL_JOB_STEP, record)
        else:
            flags = request.flags | (KillFlag.JOB_BATCH if dot else 0)
            record = KillStep(step_id=nothing, sjob_id=job, signal=request.signal, flags=int(flags))
            record.sibling = request.options.get("sibling")
            controller.ask(MessageType.REQUEST_KILL_JOB, record)
    except Refused as error:
        return _refused(error, target, request)
    return 0


def _together(request: Request, targets: list[str], controller: Controller) -> int:
    """Cancel several jobs by one request, or one by one where nobody answers it, as slurmctld before 23.11 does not.

    0 where that worked or there is nothing to cancel any more.
    """
    asked = KillJobs(jobs_array=list(targets), signal=request.signal, flags=request.flags, state=JOB_STATE_END)
    try:
        refused = controller.fetch(KillJobsResponse, MessageType.REQUEST_KILL_JOBS, asked).jobs
    except Refused:
        return max([_one(request, target, controller) for target in targets])
    for target in targets:
        _announce(request, target)
    return max([_refused(Refused(each.error_code), job_name(each.id), request) for each in refused], default=0)


def _announce(request: Request, target: str) -> None:
    if "verbose" in request.options:
        ends = request.signal == signals.SIGKILL and not request.flags
        what = "Terminating" if ends else f"Signal {request.signal} to"
        print(f"scancel: {what} {'step ' if '.' in target else 'job '}{target}", file=sys.stderr)


def _refused(error: Refused, target: str, request: Request) -> int:
    job, _, step = target.partition(".")
    is_step = step not in ("", "batch")
    already_over = error.number in _OVER and not (is_step and error.number == Errno.ESLURM_INVALID_JOB_ID)
    if not ("quiet" in request.options or (already_over and "verbose" not in request.options)):
        what = f"job step id {job}" if is_step else f"job id {target}"
        print(f"scancel: error: Kill job error on {what}: {error}", file=sys.stderr)
    return 0 if already_over else error.number & 0xFF

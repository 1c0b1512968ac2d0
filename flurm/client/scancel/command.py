"""scancel: cancel or signal jobs, array tasks and steps, selected by ID or by filters."""

import os
import re
import signal as signals
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from flurm.client import caller, cluster_selection, federation
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.hostfiles import read_hostfile
from flurm.client.jobs import format_id_ranges, format_job_id, includes_any_node, parse_task_ids, split_job_ids
from flurm.client.options import Argument, Option, flag, is_false_value, parse, recent, with_arg
from flurm.client.squeue.arrays import narrow_to_tasks
from flurm.client.users import current_uid, uid_of
from flurm.core.jobs.targets import parse_target
from flurm.core.records.bits import bit_indexes
from flurm.core.records.name_case import ascii_lower
from flurm.slurm.state_names import parse_job_state
from flurm.slurm.step_ids import format_selected_job
from protocol.constants import JOB_STATE_END, NO_VAL, JobState, KillFlag, MessageType, ShowFlag, SpecialStep
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.messages.common import StepId
from protocol.messages.job_control import KillJobs, KillJobsResponse, KillStep
from protocol.messages.job_info import JobInfo, JobInfoRequest, JobInfoResponse, UserJobsRequest

OPTIONS = (
    with_arg("account", "A", env_var="SCANCEL_ACCOUNT"),
    flag("batch", "b", env_var="SCANCEL_BATCH"),
    flag("ctld", ""),
    flag("cron", "c", env_var="SCANCEL_CRON"),
    flag("full", "f", env_var="SCANCEL_FULL"),
    flag("help", ""),
    flag("hurry", "H", env_var="SCANCEL_HURRY"),
    flag("interactive", "i", env_var="SCANCEL_INTERACTIVE"),
    with_arg("clusters", "M", "clusters"),
    flag("me", ""),
    with_arg("name", "n", "jobname", "name", env_var="SCANCEL_NAME"),
    with_arg("nodelist", "w"),
    with_arg("partition", "p", env_var="SCANCEL_PARTITION"),
    with_arg("qos", "q", env_var="SCANCEL_QOS"),
    flag("quiet", "Q"),
    with_arg("reservation", "R"),
    with_arg("sibling", ""),
    with_arg("signal", "s"),
    with_arg("state", "t", "state", env_var="SCANCEL_STATE"),
    flag("usage", ""),
    with_arg("user", "u", env_var="SCANCEL_USER"),
    flag("verbose", "v", env_var="SCANCEL_VERBOSE"),
    flag("version", "V"),
    with_arg("wckey", "", env_var="SCANCEL_WCKEY"),
)
_FLURM_CANCEL_OPTIONS = (*OPTIONS, recent(flag("all")))
_ID = re.compile(r"(\d+)(?:_(\*|\d+|\[[\d,:%-]+\])|\+(\d+))?(?:\.(\d+|batch|extern))?")
_KILL_FLAGS = {"batch": KillFlag.JOB_BATCH, "full": KillFlag.FULL_JOB, "hurry": KillFlag.HURRY, "cron": KillFlag.CRON}
_FILTERS = ("account", "name", "nodelist", "partition", "qos", "reservation", "state", "user", "wckey")
_CANCELLABLE = (JobState.PENDING, JobState.RUNNING, JobState.SUSPENDED)
MAX_JOBS_PER_REQUEST = 1000
MAX_TASKS_PER_TARGET = 10_000
"""The controller limits the length of a job ID expression."""
_ALREADY_FINISHED_ERRORS = (Errno.ESLURM_ALREADY_DONE, Errno.ESLURM_INVALID_JOB_ID)


class CancelRequest(msgspec.Struct):
    """A parsed scancel command line."""

    options: dict[str, str | None]
    targets: list[str]
    signal: int
    flags: int
    is_local: bool = False
    """Whether to ignore the jobs of federation siblings."""
    reports_misses: bool = False
    """Whether to say that there was nothing to cancel. Only `flurm cancel` does, unless it is --quiet."""

    @property
    def has_filters(self) -> bool:
        """Whether jobs are selected by filter options or interactively."""
        return any(name in self.options for name in _FILTERS) or "interactive" in self.options


def run(argv: list[str], controller: Callable[[], ControllerClient], *, is_flurm_cancel: bool = False) -> int:
    """Run scancel, or `flurm cancel`, and return the exit status."""
    if is_flurm_cancel:
        request = parse_request(argv, _FLURM_CANCEL_OPTIONS, lambda operand: _id_for_name(operand, controller))
    else:
        request = parse_request(argv)
    clients = cluster_selection.requested_clusters("scancel", request.options, controller)
    request.is_local, request.reports_misses = bool(clients), is_flurm_cancel and "quiet" not in request.options
    return max([_cancel_on_cluster(request, client) for client in clients or [controller()]])


def _id_for_name(operand: str, controller: Callable[[], ControllerClient]) -> str:
    if all(map(_ID.fullmatch, _split_operand(operand))):
        return operand
    from flurm.client.named_jobs import find_job_to_stop  # scancel itself need not import it.

    try:
        return find_job_to_stop(operand, controller())
    except CommandError as error:
        raise CommandError(f"Error: {error}") from None


def _cancel_on_cluster(request: CancelRequest, controller: ControllerClient) -> int:
    """Cancel or signal the requested steps, then jobs, on one cluster; return the exit status."""
    steps = [target for target in request.targets if "." in target]
    status = max([_cancel_step(request, target, controller) for target in steps], default=0)
    request = msgspec.structs.replace(request, targets=[target for target in request.targets if "." not in target])
    return status if steps and not request.targets else max(status, _cancel_jobs(request, controller))


def _cancel_step(request: CancelRequest, target: str, controller: ControllerClient) -> int:
    """Cancel a step. For an array task, first look up the raw job ID that the controller requires."""
    job, _, step = target.partition(".")
    if not request.has_filters and (job.isdecimal() or step == "batch"):
        return _signal_target(request, target, controller)
    matches = _fetch_matching_jobs(msgspec.structs.replace(request, targets=[job]), controller)
    if not (matches or request.has_filters):
        raise CommandError(f"scancel: error: Invalid job id {target}")
    selected = [record for record in matches if "interactive" not in request.options or _prompt_to_cancel(record, step)]
    return max([_signal_target(request, f"{record.job_id}.{step}", controller) for record in selected], default=0)


def _cancel_jobs(request: CancelRequest, controller: ControllerClient) -> int:
    """Cancel or signal the jobs selected by ID or by filters, and return the highest exit status.

    With --interactive, the user confirms each job.
    """
    if not request.has_filters:
        matches = _fetch_matching_jobs(request, controller) if request.options.keys() >= {"ctld", "verbose"} else []
        expanded = [(target, list(_exact_targets(_select_targets(matches, [target])))) for target in request.targets]
        return max([_signal_target(request, target, controller, records) for target, records in expanded], default=0)
    selected = _fetch_matching_jobs(request, controller)
    if request.reports_misses and not selected:
        print("flurm: no pending or running job matches, so nothing was cancelled", file=sys.stderr)
    if "interactive" in request.options:
        return max(
            [
                _signal_target(request, job_id, controller)
                for job_id in _exact_targets(filter(_prompt_to_cancel, selected))
            ],
            default=0,
        )
    if "all" in request.options and selected and caller.is_terminal(0) and not _confirm_all(request, selected):
        print("flurm: nothing was cancelled", file=sys.stderr)
        return 1
    targets = list(_exact_targets(selected))
    # Each request must be routed to its job's origin.
    if "sibling" in request.options or any(job.fed_origin_str for job in selected):
        return max([_signal_target(request, target, controller) for target in targets], default=0)
    batches = [targets[first : first + MAX_JOBS_PER_REQUEST] for first in range(0, len(targets), MAX_JOBS_PER_REQUEST)]
    return max([_signal_many(request, batch, controller) for batch in batches], default=0)


def parse_request(
    argv: list[str], known: Sequence[Option] = OPTIONS, to_id: Callable[[str], str] = str
) -> CancelRequest:
    """Parse scancel's command line and SCANCEL_* variables. Raises UsageError or CommandError."""
    parsed, operands = parse("scancel", known, argv)
    parsed = [("user", str(current_uid())) if name == "me" else (name, value) for name, value in parsed]
    options = _options_from_env() | dict(parsed)
    if "all" in options:
        if operands or any(name == "user" and _parse_user(value or "") != current_uid() for name, value in parsed):
            raise CommandError("Error: --all selects your own jobs, so it takes neither job IDs nor another --user")
        options["user"] = str(current_uid())
    targets = [text for operand in operands for text in _split_operand(to_id(operand))]
    for text in targets:
        if not _ID.fullmatch(text):
            raise CommandError(f"scancel: error: Invalid job id {text}")
    if not targets and not any(name in options for name in _FILTERS):
        raise CommandError("scancel: error: No job identification provided")
    _resolve_filters(options)
    flags = sum(bit for name, bit in _KILL_FLAGS.items() if name in options)
    return CancelRequest(options, targets, _parse_signal(options.get("signal")), flags)


def _resolve_filters(options: dict[str, str | None]) -> None:
    """Validate the job filters, and replace a user name with its UID and a host file with its nodes."""
    if "state" in options:
        _check_state(options["state"] or "")
    if "user" in options:
        options["user"] = str(_parse_user(options["user"] or ""))
    if "/" in (path := options.get("nodelist") or ""):
        options["nodelist"] = read_hostfile(path, "scancel", "--nodelist")
    if "nodelist" in options and not expand(options["nodelist"]):
        raise CommandError("scancel: error: --nodelist requires at least one node name")
    if options.get("sibling") == "":
        raise CommandError("scancel: error: --sibling requires a cluster name")


def _options_from_env() -> dict[str, str | None]:
    """Return the options set by SCANCEL_* variables. A false value leaves a flag off.

    An empty filter is kept, because dropping it would cancel more jobs.
    """
    values = ((option, os.environ[option.env_var]) for option in OPTIONS if option.env_var in os.environ)
    return {
        option.dest: value
        for option, value in values
        if option.argument is Argument.REQUIRED or (value and not is_false_value(value))
    }


def _split_operand(operand: str) -> list[str]:
    """Split an operand into job IDs.

    An empty operand, as from an unset shell variable, is kept so that it is rejected. Otherwise a filter would apply to
    all jobs.
    """
    return split_job_ids(operand) or [operand]


def _check_state(states: str) -> None:
    """Raise CommandError unless scancel's `--state` lists only PENDING, RUNNING or SUSPENDED."""
    for state in states.split(","):
        if parse_job_state(state) not in _CANCELLABLE:
            raise CommandError(
                f"Invalid job state specified: {state}\nValid job states are PENDING, RUNNING, and SUSPENDED"
            )


def _parse_user(text: str) -> int:
    """Return the uid for a user name or number. Raises CommandError."""
    if (uid := uid_of(text)) is None:
        raise CommandError(f"scancel: error: Invalid user name: {text}")
    return uid


def _parse_signal(text: str | None) -> int:
    """Return the number for scancel's `--signal` name or number, or SIGKILL if it is absent."""
    if text is None:
        return int(signals.SIGKILL)
    if text.isdecimal() and int(text):
        return int(text)
    name = text.upper().removeprefix("SIG")
    try:
        return int(signals.Signals[f"SIG{name}"])
    except KeyError:
        raise CommandError(f"Unknown job signal: {text}") from None


def _fetch_matching_jobs(request: CancelRequest, controller: ControllerClient) -> list[JobInfo]:
    """Fetch the unfinished jobs that match scancel's filters and job IDs. Raises CommandError.

    Federation siblings are included unless the request is local.
    """
    flags, uid = int(ShowFlag.ALL | ShowFlag.LOCAL), request.options.get("user")
    msg_type = MessageType.REQUEST_JOB_INFO if uid is None else MessageType.REQUEST_JOB_USER_INFO
    query = JobInfoRequest(show_flags=flags) if uid is None else UserJobsRequest(int(uid), flags)
    try:
        members = ([] if request.is_local else cluster_selection.federation_members(controller)) or [controller]
        matches = federation.load_federated_jobs(
            members, lambda client: client.fetch(JobInfoResponse, msg_type, query).jobs
        )
    except RpcError as error:
        raise CommandError(f"scancel: error: slurm_load_jobs error: {error}") from error
    nodes = set(expand(request.options.get("nodelist") or ""))
    matches = [
        job
        for job in matches
        if _matches_filters(request.options, job) and (not nodes or includes_any_node(job.nodes, nodes))
    ]
    return list(_select_targets(matches, request.targets)) if request.targets else matches


def _select_targets(jobs: list[JobInfo], targets: list[str]) -> Iterator[JobInfo]:
    """Yield the jobs that `targets` name, narrowing pending array records to the named tasks."""
    names, named_tasks = {job_id.removesuffix("_*") for job_id in targets}, defaultdict[int, set[int]](set)
    for target in filter(None, map(parse_target, names)):
        named_tasks[target.job_id].update(bit_indexes(target.tasks or 0))
    for job in jobs:
        tasks = named_tasks.get(job.array_job_id, set())
        if not names.isdisjoint(_job_id_aliases(job)) or job.array_task_id in tasks:
            yield job
        elif not tasks.isdisjoint(parse_task_ids(job.array_task_str or "")):
            yield narrow_to_tasks(job, tasks)


def _matches_filters(options: dict[str, str | None], job: JobInfo) -> bool:
    """Return whether a job is unfinished and passes all of scancel's filters except --nodelist."""
    if job.job_state & 0xFF not in _CANCELLABLE:
        return False
    uid = int(options["user"] or 0) if "user" in options else None
    states = options.get("state")
    return (
        (uid is None or job.user_id == uid)
        and _matches_filter(options, "name", job.name)
        and _matches_filter(options, "partition", job.partition)
        and _matches_filter_ignoring_case(options, "account", job.account)
        and _matches_filter_ignoring_case(options, "qos", job.qos)
        and _matches_filter(options, "reservation", job.resv_name)
        and (
            _matches_filter(options, "wckey", job.wckey)
            or _matches_filter(options, "wckey", _strip_default_marker(job.wckey))
        )
        and (not states or job.job_state & 0xFF in [parse_job_state(state) for state in states.split(",")])
    )


def _matches_filter(options: dict[str, str | None], name: str, value: str | None) -> bool:
    """Return whether scancel's filter option `name` is absent or equals the job's `value`."""
    return name not in options or options[name] == value


def _strip_default_marker(wckey: str | None) -> str | None:
    """Remove the `*` that marks a default wckey."""
    return (wckey or "").removeprefix("*") or None


def _matches_filter_ignoring_case(options: dict[str, str | None], name: str, value: str | None) -> bool:
    """Return whether scancel's filter `name` is absent or equals `value`, ignoring ASCII case."""
    return name not in options or (value is not None and ascii_lower(options[name] or "") == ascii_lower(value))


def _job_id_aliases(job: JobInfo) -> set[str]:
    """Return the IDs that select a job record: its raw ID, its displayed ID and its array's ID."""
    ids = {str(job.job_id), format_job_id(job)}
    if job.array_job_id:
        ids.add(str(job.array_job_id))
    return ids


def _exact_targets(jobs: Iterable[JobInfo]) -> Iterator[str]:
    """Yield ID expressions that select exactly these records.

    The raw ID of an array's pending tasks would also select its running tasks.
    """
    for job in jobs:
        if tasks := parse_task_ids(job.array_task_str or ""):
            for first in range(0, len(tasks), MAX_TASKS_PER_TARGET):
                yield f"{job.array_job_id}_[{format_id_ranges(tasks[first : first + MAX_TASKS_PER_TARGET])}]"
        elif job.array_job_id and job.array_task_id != NO_VAL:
            yield f"{job.array_job_id}_{job.array_task_id}"
        else:
            yield str(job.job_id)


def _prompt_to_cancel(job: JobInfo, step: str = "") -> bool:
    """Ask the user whether to cancel a job, or its `step` if given. End of input means no."""
    subject = f"step_id={format_job_id(job)}.{step}" if step else f"job_id={format_job_id(job)}"
    prompt = f"Cancel {subject} name={job.name} partition={job.partition} [y/n]? "
    try:
        return input(prompt).strip().lower().startswith("y")
    except EOFError:
        return False


def _confirm_all(request: CancelRequest, jobs: list[JobInfo]) -> bool:
    """Ask once whether to cancel or signal all of these jobs. End of input means no."""
    caller.require_own_process()
    count = sum(len(parse_task_ids(job.array_task_str or "")) or 1 for job in jobs)
    verb = "Cancel" if request.signal == signals.SIGKILL else "Signal"
    print(f"{verb} {count} of your jobs? [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _signal_target(
    request: CancelRequest, target: str, controller: ControllerClient, records: Sequence[str] = ()
) -> int:
    """Signal one job or step. Return 0 if that succeeds or it has already finished.

    With --verbose, `records` are announced instead of `target` if there are any.
    """
    job, dot, step = target.partition(".")
    for name in records or [target]:
        _announce(request, name)
    no_step = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    try:
        if dot and step != "batch":
            step_number = int(SpecialStep.EXTERN if step == "extern" else step)
            step_id = StepId(job_id=int(job), step_id=step_number, step_het_comp=NO_VAL)
            record = KillStep(step_id=step_id, signal=request.signal, flags=request.flags)
            controller.request(MessageType.REQUEST_CANCEL_JOB_STEP, record)
        else:
            flags = request.flags | (KillFlag.JOB_BATCH if dot else 0)
            record = KillStep(step_id=no_step, sjob_id=job, signal=request.signal, flags=int(flags))
            record.sibling = request.options.get("sibling")
            controller.request(MessageType.REQUEST_KILL_JOB, record)
    except RpcError as error:
        if request.reports_misses and not dot and error.number in _ALREADY_FINISHED_ERRORS:
            return _report_miss(error, target, controller)
        return _report_kill_error(error, target, request)
    return 0


def _report_miss(error: RpcError, target: str, controller: ControllerClient) -> int:
    """Say why a job could not be signalled. Return 0 if it has already ended, and 1 if it does not exist."""
    from flurm.client.job_monitor import fetch_with_history

    try:
        if error.number == Errno.ESLURM_INVALID_JOB_ID:
            fetch_with_history(target.removesuffix("_*"), controller)
    except RpcError as lookup_error:
        reason = f"cannot be looked up: {lookup_error}" if lookup_error.is_transient else "does not exist"
        print(f"Error: job {target} {reason}; `flurm queue` lists the jobs", file=sys.stderr)
        return 1
    print(f"flurm: job {target} has already ended", file=sys.stderr)
    return 0


def _signal_many(request: CancelRequest, targets: list[str], controller: ControllerClient) -> int:
    """Signal several jobs in one RPC, or one by one if it fails, as with slurmctld before 23.11.

    Returns 0 if every job was signalled or had already finished.
    """
    kill_request = KillJobs(jobs_array=list(targets), signal=request.signal, flags=request.flags, state=JOB_STATE_END)
    try:
        failures = controller.fetch(KillJobsResponse, MessageType.REQUEST_KILL_JOBS, kill_request).jobs
    except RpcError:
        return max([_signal_target(request, target, controller) for target in targets])
    for target in targets:
        _announce(request, target)
    return max(
        [
            _report_kill_error(RpcError(failure.error_code), format_selected_job(failure.id), request)
            for failure in failures
        ],
        default=0,
    )


def _announce(request: CancelRequest, target: str) -> None:
    """With `scancel --verbose`, print to stderr that the job or step `target` is being signalled."""
    if "verbose" in request.options:
        terminates = request.signal == signals.SIGKILL and not request.flags
        action = "Terminating" if terminates else f"Signal {request.signal} to"
        print(f"scancel: {action} {'step ' if '.' in target else 'job '}{target}", file=sys.stderr)


def _report_kill_error(error: RpcError, target: str, request: CancelRequest) -> int:
    """Print a failed kill request unless it is suppressed, and return the exit status."""
    job, _, step = target.partition(".")
    is_step = step not in ("", "batch")
    already_finished = error.number in _ALREADY_FINISHED_ERRORS and not (
        is_step and error.number == Errno.ESLURM_INVALID_JOB_ID
    )
    if not ("quiet" in request.options or (already_finished and "verbose" not in request.options)):
        subject = f"job step id {job}" if is_step else f"job id {target}"
        print(f"scancel: error: Kill job error on {subject}: {error}", file=sys.stderr)
    return 0 if already_finished else error.number & 0xFF

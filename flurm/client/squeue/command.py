"""squeue: the jobs and steps in the queue."""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from flurm.bridge.states import JOB_STATE_WORDS
from flurm.bridge.times import parse_seconds
from flurm.client import clusters, federation, name_lists
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.jobs import is_pending
from flurm.client.layout import Column, Field, long_format, render, short_format, version_for
from flurm.client.name_lists import NameList
from flurm.client.nodes import load_nodes
from flurm.client.options import Given, flag, maybe, parse, shows_all, takes
from flurm.client.squeue.arrays import expand_arrays, join_tasks
from flurm.client.squeue.chosen import (
    ALL_STATES,
    Filter,
    JobSelector,
    parse_job_selectors,
    parse_states,
    parse_users,
)
from flurm.client.squeue.fields import JOB_LETTERS, JOB_WORDS, STEP_LETTERS, STEP_NAMES, STEP_WORDS, View
from flurm.client.squeue.order import latest_first, sort_jobs, sort_steps
from flurm.client.texts import clock
from flurm.core.records.case import lowered
from protocol.constants import NO_VAL, JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import expand, in_order
from protocol.messages import (
    JobInfo,
    JobInfoRequest,
    JobInfoResponse,
    StepId,
    StepInfo,
    StepInfoRequest,
    StepInfoResponse,
    UserJobsRequest,
)

__all__ = ["OPTIONS", "run"]

_NAME_LISTS = (
    NameList("helpformat", [f"%{letter}" for letter in JOB_LETTERS], 8, 5),
    NameList("helpFormat", sorted(JOB_WORDS), 4, 19),
    NameList("helpstate", JOB_STATE_WORDS.lower().split(",")),
)
OPTIONS = (
    takes("accounts", "A", "accounts", "account"),
    flag("all", "a"),
    flag("array", "r"),
    flag("array_unique", ""),
    takes("clusters", "M", "clusters", "cluster"),
    flag("expand_patterns"),
    flag("federation", ""),
    takes("format", "o"),
    takes("Format", "O", "Format"),
    flag("help", ""),
    *name_lists.options_for(_NAME_LISTS),
    flag("hide", ""),
    takes("iterate", "i"),
    maybe("jobs", "j", "jobs", "job"),
    maybe("json"),
    takes("licenses", "L", "licenses", "license"),
    flag("local", ""),
    flag("long", "l"),
    flag("me", ""),
    takes("names", "n", "name", "names"),
    flag("noconvert", ""),
    takes("nodes", "w", "nodelist", "node", "nodes"),
    flag("noheader", "h"),
    flag("notme"),
    flag("only_job_state"),
    takes("partitions", "p", "partitions", "partition"),
    flag("priority", "P"),
    takes("qos", "q"),
    takes("reservations", "R", "reservation"),
    takes("running_over"),
    takes("running_under"),
    flag("sibling", "", "sibling"),
    takes("sort", "S"),
    flag("start", ""),
    takes("states", "t", "states", "state"),
    maybe("steps", "s", "steps", "step"),
    flag("usage", ""),
    takes("users", "uU", "users", "user"),
    flag("verbose", "v"),
    flag("version", "V"),
    maybe("yaml"),
)
_ENVIRONMENT = {
    "SQUEUE_ACCOUNT": "accounts",
    "SQUEUE_ALL": "all",
    "SQUEUE_ARRAY": "array",
    "SQUEUE_ARRAY_UNIQUE": "array_unique",
    "SQUEUE_FORMAT2": "Format",
    "SQUEUE_FORMAT": "format",
    "SQUEUE_LICENSES": "licenses",
    "SQUEUE_NAMES": "names",
    "SQUEUE_PARTITION": "partitions",
    "SQUEUE_PRIORITY": "priority",
    "SQUEUE_QOS": "qos",
    "SQUEUE_LOCAL": "local",
    "SQUEUE_SIBLING": "sibling",
    "SQUEUE_SORT": "sort",
    "SQUEUE_STATES": "states",
    "SQUEUE_USERS": "users",
}
_OWN_FORMAT = ("format", "Format", "long", "only_job_state", "start", "steps")
"""Options beside which the variables with a format don't count."""
_FORMAT = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
_LONG_FORMAT = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
_START_FORMAT = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R"
_STATE_FORMAT = "%.18i %.2t"
_STEP_FORMAT = "%.15i %.8j %.9P %.8u %.9M %N"


class Request(msgspec.Struct):
    """A command line, understood."""

    options: dict[str, str | None]
    filter: Filter
    header: bool = True

    def has(self, name: str) -> bool:
        """Whether the option was given."""
        return name in self.options

    def text(self, name: str) -> str | None:
        """The argument of an option."""
        return self.options.get(name)


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print what was asked for and return the exit status."""
    request = understand(argv)
    if name_lists.told(_NAME_LISTS, request.options):
        return 0
    period_s = request.text("iterate")
    while True:
        if named := clusters.named("squeue", request.options, controller):
            is_text = not (request.has("json") or request.has("yaml"))
            status = clusters.in_turn(named, partial(_show, request, is_named=True), header=request.header and is_text)
        else:
            _show(request, controller())
            status = 0
        if period_s is None:
            return status
        print(flush=True)
        time.sleep(int(period_s))


def understand(argv: list[str]) -> Request:
    """Read the command line and the environment. Raises UsageError or CommandError."""
    given, operands = parse("squeue", OPTIONS, argv)
    asked = dict(given)
    for name in ("jobs", "steps"):
        if name in asked and asked[name] is None and operands:
            given.append((name, operands.pop(0)))
    if operands:
        raise CommandError(f"squeue: error: Unrecognized option: {operands[0]}")
    if (period := dict(given).get("iterate")) is not None and not (period.isdecimal() and int(period)):
        raise CommandError(f"squeue: error: --iterate={period}")
    options: dict[str, str | None] = {
        dest: os.environ[name] for name, dest in _ENVIRONMENT.items() if name in os.environ
    }
    if "format" in options or any(name in dict(given) for name in _OWN_FORMAT):
        options.pop("Format", None)
    if any(name in dict(given) for name in _OWN_FORMAT):
        options.pop("format", None)
    options |= dict(given)
    if not shows_all(options, given):
        options.pop("all", None)
    return Request(options, _filter(options, given), "noheader" not in options)


def _filter(options: dict[str, str | None], given: Given) -> Filter:
    found = Filter()
    if (text := options.get("jobs")) is not None:
        found.selectors = _selectors(text)
    if text := options.get("steps"):
        found.selectors = (found.selectors or []) + _step_selectors(text)
    if (states := options.get("states")) is not None:
        found.states = parse_states(states, "squeue")
    elif "start" in options:
        found.states = [JobState.PENDING]
    if "me" in options and [name for name, _ in given if name in ("me", "users")][-1] == "me":
        found.users = {os.getuid()}
    elif (users := options.get("users")) is not None:
        found.users = parse_users(users, lambda word: print(f"squeue: error: Invalid user: {word}\n", file=sys.stderr))
    if "notme" in options:
        found.not_of_user = os.getuid()
    for name in ("partitions", "reservations", "licenses"):
        if (text := options.get(name)) is not None:
            setattr(found, name, set(text.split(",")))
    for name in ("names", "accounts", "qos"):
        if (text := options.get(name)) is not None:
            setattr(found, name, set(lowered(text).split(",")))
    if (nodes := options.get("nodes")) is not None:
        found.nodes = set(expand(nodes))
    for name in ("running_over", "running_under"):
        if (text := options.get(name)) is not None:
            setattr(found, f"{name}_s", _seconds(text))
    return found


def _seconds(text: str) -> int:
    try:
        return parse_seconds(text)
    except ValueError:
        raise CommandError("squeue: fatal: Invalid time limit specification") from None


def _selectors(text: str) -> list[JobSelector]:
    try:
        return parse_job_selectors(text)
    except ValueError as wrong:
        raise CommandError(f"squeue: error: Invalid job id: {wrong}") from None


def _step_selectors(text: str) -> list[JobSelector]:
    """Steps are named with their job's id: `17.0`."""
    for word in filter(None, text.split(",")):
        step = word.partition(".")[2]
        if not (step.isdecimal() or step in STEP_NAMES.values()):
            raise CommandError(f"squeue: error: Invalid job_step id: {word}{'' if step else '.??'}")
    return _selectors(text)


def _show(request: Request, controller: Controller, *, is_named: bool = False) -> None:
    view = View(time.time(), keeps_units=request.has("noconvert"))
    is_wide = clusters.wants_federation("squeue", request.options, controller)
    members = (clusters.with_siblings(controller) if is_wide else None) or [controller]
    if request.filter.nodes is not None and not members[1:]:
        nodes = _nodes_meant(request.filter.nodes, controller, must_exist=not is_named)
        request = replace(request, filter=replace(request.filter, nodes=nodes))
    if request.text("json") or request.text("yaml"):
        from flurm.client.documents import Printer

        printer = Printer("squeue", request.options, controller)
        is_all = request.has("all") or request.filter.selectors is not None
        if len(request.filter.selectors or ()) == 1:  # one job that nobody knows is an error, as in the text
            _load_jobs(request, members, is_named=is_named)
        if status := printer.jobs({"flags": "ALL"} if is_all else {}, request.filter.chosen):
            raise CommandError("", status)
        return
    if request.has("json") or request.has("yaml"):
        from flurm.client.json_out import jobs_document, print_document

        everything = Request({"all": None, "details": None}, Filter())
        with_ended = replace(request.filter, states=request.filter.states or [ALL_STATES])
        print_document(jobs_document(with_ended.chosen(_load_jobs(everything, members))), as_yaml=request.has("yaml"))
        return
    words = STEP_WORDS if request.has("steps") else JOB_WORDS
    for each in members:
        each.prefer(version_for(long_format(request.text("Format") or "", words, "", lambda _: None)))
    if request.has("steps"):
        lines = render(*step_lines(request, _load_steps(request, members), view), header=request.header)
    else:
        lines = render(
            *job_lines(request, _load_jobs(request, members, is_named=is_named), view), header=request.header
        )
    if request.has("long") and request.header:
        print(clock(view.now_s))
    for line in lines:
        print(line)


def job_lines(request: Request, found: list[JobInfo], view: View) -> tuple[list[Column], list[JobInfo], View]:
    """Columns and jobs in the order in which they are shown."""
    default, order = _FORMAT, "P,t,-p"
    if request.has("start"):
        default, order = _START_FORMAT, "S"
    elif request.has("long"):
        default = _LONG_FORMAT
    elif request.has("only_job_state"):
        default = _STATE_FORMAT
    columns = _columns(request, default, JOB_WORDS, JOB_LETTERS, "squeue: error: Invalid job format specification")
    shown = request.filter.chosen(found)
    if not (request.has("array") or request.has("array_unique")):
        shown = join_tasks(shown)
    if request.has("priority"):
        shown = [each for job in shown for each in _by_partition(job)]
    shown = sort_jobs(latest_first(shown, view), _given(request, "sort", order), view)
    shown = expand_arrays(shown) if request.has("array") else shown
    return columns, [*map(_with_files, shown)] if request.has("expand_patterns") else shown, view


def _with_files(job: JobInfo) -> JobInfo:
    """With the names of files for the patterns of its streams."""
    from flurm.client.job_files import file_of

    named = {name: getattr(job, name) for name in ("std_in", "std_err") if getattr(job, name)}
    files = {name: str(file_of(job, each, job.batch_host)) for name, each in (named | {"std_out": job.std_out}).items()}
    return replace(job, **files)


def _by_partition(job: JobInfo) -> list[JobInfo]:
    """A waiting job once for each partition that it may start in."""
    parts = (job.partition or "").split(",") if is_pending(job) else []
    return [replace(job, partition=name) for name in parts] if len(parts) > 1 else [job]


def step_lines(request: Request, found: list[StepInfo], view: View) -> tuple[list[Column], list[StepInfo], View]:
    """Columns and steps in the order in which they are shown."""
    complaint = "squeue: error: Invalid job step format specification"
    columns = _columns(request, _STEP_FORMAT, STEP_WORDS, STEP_LETTERS, complaint)
    shown = [step for step in found if request.filter.admits_step(step)]
    return columns, sort_steps(shown, _given(request, "sort", "P,i"), view), view


def _columns(
    request: Request, default: str, words: Mapping[str, Field], letters: Mapping[str, Field], complaint: str
) -> list[Column]:
    if (text := request.text("Format")) is not None:
        return long_format(text, words, complaint)
    return short_format(_given(request, "format", default), letters, complaint)


def _given(request: Request, name: str, default: str) -> str:
    """An option's text, be it empty."""
    text = request.text(name)
    return default if text is None else text


def _show_flags(request: Request) -> int:
    shows_hidden = request.has("all") or request.has("partitions")
    more = (ShowFlag.ALL if shows_hidden else 0) | (ShowFlag.DETAIL if request.has("details") else 0)
    return int(ShowFlag.LOCAL | more)


def _load_jobs(request: Request, members: list[Controller], *, is_named: bool = False) -> list[JobInfo]:
    selectors, every_copy = request.filter.selectors, request.has("sibling")
    try:
        if selectors is not None and len(selectors) == 1:
            is_local, flags = is_named or request.has("local"), _show_flags(request)
            return federation.job(selectors[0].job_id, members[0], flags, is_local=is_local, every_copy=every_copy)
        return federation.jobs_of(members, partial(_jobs_of, request), every_copy=every_copy)
    except Refused as error:
        raise CommandError(f"slurm_load_jobs error: {error}") from error


def _jobs_of(request: Request, controller: Controller) -> list[JobInfo]:
    flags, users = _show_flags(request), request.filter.users
    if users is not None and len(users - {NO_VAL}) == 1:
        (uid,) = users - {NO_VAL}
        mine = UserJobsRequest(user_id=uid, show_flags=flags)
        return controller.fetch(JobInfoResponse, MessageType.REQUEST_JOB_USER_INFO, mine).jobs
    return controller.fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO, JobInfoRequest(show_flags=flags)).jobs


def _load_steps(request: Request, members: list[Controller]) -> list[StepInfo]:
    step_id = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    selectors = request.filter.selectors
    if selectors is not None and len(selectors) == 1:
        step_id.job_id = selectors[0].job_id
    asked = StepInfoRequest(step_id=step_id, show_flags=_show_flags(request))
    try:
        kind = MessageType.REQUEST_JOB_STEP_INFO
        answers = federation.from_all(members, lambda each: each.fetch(StepInfoResponse, kind, asked))
        return [step for _, answer in answers for step in answer.job_steps]
    except Refused as error:
        if error.number == Errno.ESLURM_INVALID_JOB_ID:
            return []
        raise CommandError(f"slurm_load_job_steps error: {error}") from error


def _nodes_meant(names: set[str], controller: Controller, *, must_exist: bool) -> set[str]:
    """A name is a node's own, or else its host's, for which `localhost` stands on that host."""
    try:
        known = load_nodes(controller)
    except Refused as error:
        raise CommandError(f"slurm_load_node error: {error}") from error
    meant = names & {node.name or "" for node in known}
    for name in in_order(names - meant):
        hosts = _names_of_this_host() if name == "localhost" else (name,)
        found = ({node.name or "" for node in known if host in (node.name, node.node_hostname)} for host in hosts)
        on_host = next(filter(None, found), set())
        if must_exist and not on_host:
            raise CommandError(f"squeue: error: Invalid node name {name}")
        meant |= on_host
    return meant


def _names_of_this_host() -> tuple[str, ...]:
    full = socket.gethostname()
    return full.partition(".")[0], full, "localhost"

"""squeue: list the jobs and steps in the queue."""

import os
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from flurm.client import cluster_selection, federation, help_lists
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.format_strings import (
    BATCH_SIZE,
    Column,
    FormatField,
    parse_long_format,
    parse_short_format,
    print_to_stderr,
    render,
    required_version,
)
from flurm.client.formatting import format_ctime
from flurm.client.help_lists import HelpList
from flurm.client.job_stream import keep_attributes, stream_jobs
from flurm.client.jobs import is_pending
from flurm.client.nodes import load_nodes
from flurm.client.options import ParsedOptions, flag, optional_arg, parse, shows_all, with_arg
from flurm.client.squeue.arrays import ARRAY_READS, expand_arrays, merge_pending_tasks
from flurm.client.squeue.fields import (
    JOB_FIELDS_BY_LETTER,
    JOB_FIELDS_BY_NAME,
    STEP_FIELDS_BY_LETTER,
    STEP_FIELDS_BY_NAME,
    STEP_NAMES,
    FormatContext,
)
from flurm.client.squeue.filters import (
    ALL_STATES,
    JobFilter,
    JobSelector,
    parse_job_selectors,
    parse_states,
    parse_users,
)
from flurm.client.squeue.sorting import attributes_sorted_by, sort_jobs, sort_latest_first, sort_steps
from flurm.client.users import current_uid
from flurm.core.records.name_case import ascii_lower
from flurm.slurm.state_names import JOB_STATE_NAMES
from flurm.slurm.times import parse_seconds
from flurm.util.batches import batched
from protocol.constants import NO_VAL, JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import expand, sort_hostnames
from protocol.messages.common import StepId
from protocol.messages.job_info import JobInfo, JobInfoRequest, UserJobsRequest
from protocol.messages.steps import StepInfo, StepInfoRequest, StepInfoResponse

_HELP_LISTS = (
    HelpList("helpformat", [f"%{letter}" for letter in JOB_FIELDS_BY_LETTER], 8, 5),
    HelpList("helpFormat", sorted(JOB_FIELDS_BY_NAME), 4, 19),
    HelpList("helpstate", JOB_STATE_NAMES.lower().split(",")),
)
OPTIONS = (
    with_arg("accounts", "A", "accounts", "account"),
    flag("all", "a"),
    flag("array", "r"),
    flag("array_unique", ""),
    with_arg("clusters", "M", "clusters", "cluster"),
    flag("expand_patterns"),
    flag("federation", ""),
    with_arg("format", "o"),
    with_arg("Format", "O", "Format"),
    flag("help", ""),
    *help_lists.help_list_options(_HELP_LISTS),
    flag("hide", ""),
    with_arg("iterate", "i"),
    optional_arg("jobs", "j", "jobs", "job"),
    optional_arg("json"),
    with_arg("licenses", "L", "licenses", "license"),
    flag("local", ""),
    flag("long", "l"),
    flag("me", ""),
    with_arg("names", "n", "name", "names"),
    flag("noconvert", ""),
    with_arg("nodes", "w", "nodelist", "node", "nodes"),
    flag("noheader", "h"),
    flag("notme"),
    flag("only_job_state"),
    with_arg("partitions", "p", "partitions", "partition"),
    flag("priority", "P"),
    with_arg("qos", "q"),
    with_arg("reservations", "R", "reservation"),
    with_arg("running_over"),
    with_arg("running_under"),
    flag("sibling", "", "sibling"),
    with_arg("sort", "S"),
    flag("start", ""),
    with_arg("states", "t", "states", "state"),
    optional_arg("steps", "s", "steps", "step"),
    flag("usage", ""),
    with_arg("users", "uU", "users", "user"),
    flag("verbose", "v"),
    flag("version", "V"),
    optional_arg("yaml"),
)
_OPTION_BY_ENV_VAR = {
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
_FORMAT_OVERRIDES = ("format", "Format", "long", "only_job_state", "start", "steps")
"""Options that override SQUEUE_FORMAT and SQUEUE_FORMAT2."""
_FORMAT = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
_LONG_FORMAT = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
_START_FORMAT = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R"
_STATE_FORMAT = "%.18i %.2t"
_STEP_FORMAT = "%.15i %.8j %.9P %.8u %.9M %N"


class SqueueRequest(msgspec.Struct):
    """A parsed squeue command line."""

    options: dict[str, str | None]
    filter: JobFilter
    header: bool = True
    is_for_terminal: bool = False
    """Whether to add a GPU column and whole names to a default format. Only `flurm queue` does."""
    in_plain_words: bool = False
    """Whether a default format has phrases in place of reason codes. Only `flurm queue` does."""

    def has(self, name: str) -> bool:
        """Return whether the option was given."""
        return name in self.options

    def value(self, name: str) -> str | None:
        """Return an option's argument, or None."""
        return self.options.get(name)


def run(
    argv: list[str],
    controller: Callable[[], ControllerClient],
    *,
    is_for_terminal: bool = False,
    in_plain_words: bool = False,
) -> int:
    """Run squeue and return the exit status."""
    request = replace(parse_request(argv), is_for_terminal=is_for_terminal, in_plain_words=in_plain_words)
    if help_lists.print_if_requested(_HELP_LISTS, request.options):
        return 0
    return cluster_selection.show_listing("squeue", request.options, controller, partial(_show, request))


def parse_request(argv: list[str]) -> SqueueRequest:
    """Parse squeue's command line and SQUEUE_* variables. Raises UsageError or CommandError."""
    parsed, operands = parse("squeue", OPTIONS, argv)
    cli_options = dict(parsed)
    for name in ("jobs", "steps"):
        if name in cli_options and cli_options[name] is None and operands:
            parsed.append((name, operands.pop(0)))
    if operands:
        raise CommandError(f"squeue: error: Unrecognized option: {operands[0]}")
    if (period := dict(parsed).get("iterate")) is not None and not (period.isdecimal() and int(period)):
        raise CommandError(f"squeue: error: --iterate={period}")
    options: dict[str, str | None] = {
        dest: os.environ[name] for name, dest in _OPTION_BY_ENV_VAR.items() if name in os.environ
    }
    if "format" in options or any(name in dict(parsed) for name in _FORMAT_OVERRIDES):
        options.pop("Format", None)
    if any(name in dict(parsed) for name in _FORMAT_OVERRIDES):
        options.pop("format", None)
    options |= dict(parsed)
    if not shows_all(options, parsed):
        options.pop("all", None)
    return SqueueRequest(options, _build_filter(options, parsed), "noheader" not in options)


def _build_filter(options: dict[str, str | None], parsed: ParsedOptions) -> JobFilter:
    """Build squeue's job filter from its options. Raises CommandError.

    `parsed` gives their command-line order, because the later of --me and --users wins.
    """
    job_filter = JobFilter()
    if (text := options.get("jobs")) is not None:
        job_filter.selectors = _parse_job_ids(text)
    if text := options.get("steps"):
        job_filter.selectors = (job_filter.selectors or []) + _parse_step_ids(text)
    if (states := options.get("states")) is not None:
        job_filter.states = parse_states(states, "squeue")
    elif "start" in options:
        job_filter.states = [JobState.PENDING]
    if "me" in options and [name for name, _ in parsed if name in ("me", "users")][-1] == "me":
        job_filter.users = {current_uid()}
    elif (users := options.get("users")) is not None:
        job_filter.users = parse_users(
            users, lambda token: print(f"squeue: error: Invalid user: {token}\n", file=sys.stderr)
        )
    if "notme" in options:
        job_filter.excluded_uid = current_uid()
    for name in ("partitions", "reservations", "licenses"):
        if (text := options.get(name)) is not None:
            setattr(job_filter, name, set(text.split(",")))
    for name in ("names", "accounts", "qos"):
        if (text := options.get(name)) is not None:
            setattr(job_filter, name, set(ascii_lower(text).split(",")))
    if (nodes := options.get("nodes")) is not None:
        job_filter.nodes = set(expand(nodes))
    for name in ("running_over", "running_under"):
        if (text := options.get(name)) is not None:
            setattr(job_filter, f"{name}_s", _parse_duration_s(text))
    return job_filter


def _parse_duration_s(text: str) -> int:
    """Parse the duration of squeue's --running-over or --running-under. Raises CommandError."""
    try:
        return parse_seconds(text)
    except ValueError:
        raise CommandError("squeue: fatal: Invalid time limit specification") from None


def _parse_job_ids(text: str) -> list[JobSelector]:
    """Parse a list of job IDs such as `17,18_3`, raising squeue's CommandError if one is invalid."""
    try:
        return parse_job_selectors(text)
    except ValueError as error:
        raise CommandError(f"squeue: error: Invalid job id: {error}") from None


def _parse_step_ids(text: str) -> list[JobSelector]:
    """Parse step IDs, which must include the job ID, as in `17.0`."""
    for token in filter(None, text.split(",")):
        step = token.partition(".")[2]
        if not (step.isdecimal() or step in STEP_NAMES.values()):
            raise CommandError(f"squeue: error: Invalid job_step id: {token}{'' if step else '.??'}")
    return _parse_job_ids(text)


def _show(request: SqueueRequest, controller: ControllerClient, *, is_named: bool = False) -> None:
    """Query one cluster or its federation and print squeue's listing.

    `is_named` means that -M selected the cluster.
    """
    is_federated = cluster_selection.wants_federation("squeue", request.options, controller)
    members = (cluster_selection.federation_members(controller) if is_federated else None) or [controller]
    if request.filter.nodes is not None and not members[1:]:
        nodes = _resolve_node_names(request.filter.nodes, controller, must_exist=not is_named)
        request = replace(request, filter=replace(request.filter, nodes=nodes))
    try:
        if request.value("json") or request.value("yaml"):
            _print_structured(request, controller, members, is_named=is_named)
        elif request.has("json") or request.has("yaml"):
            _print_legacy_document(request, members)
        else:
            _print_table(request, members, is_named=is_named)
    except RpcError as error:
        raise CommandError(f"slurm_load_jobs error: {error}") from error


def _print_table(request: SqueueRequest, members: list[ControllerClient], *, is_named: bool) -> None:
    """Print the jobs or steps as lines of text."""
    view = FormatContext(time.time(), keeps_units=request.has("noconvert"))
    fields_by_name = STEP_FIELDS_BY_NAME if request.has("steps") else JOB_FIELDS_BY_NAME
    for client in members:
        client.prefer_version(
            required_version(parse_long_format(request.value("Format") or "", fields_by_name, "", lambda _: None))
        )
    if request.has("steps"):
        lines = render(*build_step_table(request, _load_steps(request, members), view), header=request.header)
    else:
        # Whether a start is unknown depends on running jobs and on those of other users.
        needs_others = request.in_plain_words and request.has("start")
        query = replace(request, filter=replace(request.filter, states=None, users=None)) if needs_others else request
        jobs = _load_jobs(query, members, is_named=is_named)
        if needs_others and len(request.filter.selectors or ()) == 1:  # That query only showed that the job exists.
            jobs = _load_jobs(SqueueRequest({**request.options, "all": None}, JobFilter()), members, is_named=is_named)
        # Expanding a pattern can take any attribute.
        records = list(jobs) if request.has("expand_patterns") else keep_attributes(jobs, _job_reads(request))
        lines = render(*build_job_table(request, records, view), header=request.header)
    if request.has("long") and request.header:
        print(format_ctime(view.now_s))
    for batch in batched(lines, BATCH_SIZE):
        print("\n".join(batch))


def _print_structured(
    request: SqueueRequest, controller: ControllerClient, members: list[ControllerClient], *, is_named: bool
) -> None:
    """Print the jobs in the REST API version that the value of --json or --yaml names."""
    from flurm.client.structured_output import StructuredPrinter

    printer = StructuredPrinter("squeue", request.options, controller)
    is_all = request.has("all") or request.filter.selectors is not None
    if len(request.filter.selectors or ()) == 1:  # A single unknown job is an error, as in text output.
        _load_jobs(request, members, is_named=is_named)
    if status := printer.print_jobs({"flags": "ALL"} if is_all else {}, request.filter.iter_matching):
        raise CommandError("", status)


def _print_legacy_document(request: SqueueRequest, members: list[ControllerClient]) -> None:
    """Print the jobs, including finished ones, for --json or --yaml without a value."""
    from flurm.client.legacy_json import print_jobs

    unfiltered = SqueueRequest({"all": None, "details": None}, JobFilter())
    with_ended = replace(request.filter, states=request.filter.states or [ALL_STATES])
    print_jobs(with_ended.iter_matching(_load_jobs(unfiltered, members)), as_yaml=request.has("yaml"))


def _default_format(request: SqueueRequest) -> str:
    formats = ("start", _START_FORMAT), ("long", _LONG_FORMAT), ("only_job_state", _STATE_FORMAT)
    return next((text for option, text in formats if request.has(option)), _FORMAT)


def _job_order(request: SqueueRequest) -> str:
    return _option_or_default(request, "sort", "S" if request.has("start") else "P,t,-p")


def _job_reads(request: SqueueRequest) -> set[str]:
    """Return the attributes of a job that `build_job_table` and its columns read."""
    columns = _parse_columns(
        request, _default_format(request), JOB_FIELDS_BY_NAME, JOB_FIELDS_BY_LETTER, "", lambda _: None
    )
    names = {name for column in columns if column.field for name in column.field.reads}
    names.update(ARRAY_READS, request.filter.job_reads(), attributes_sorted_by(_job_order(request)))
    if request.has("priority"):
        names.update(("priority", "priority_array", "priority_array_names", "priority_array_parts"))
    if request.in_plain_words:
        from flurm.client.squeue.plain_words import PLAIN_READS

        names.update(PLAIN_READS)
    if request.is_for_terminal:
        from flurm.client.squeue.gpu_column import GPU_READS

        names.update(GPU_READS)
    return names


def build_job_table(
    request: SqueueRequest, records: list[JobInfo], view: FormatContext
) -> tuple[list[Column], list[JobInfo], FormatContext]:
    """Return the columns, the filtered and sorted jobs, and the context for rendering."""
    error_prefix = "squeue: error: Invalid job format specification"
    columns = _parse_columns(request, _default_format(request), JOB_FIELDS_BY_NAME, JOB_FIELDS_BY_LETTER, error_prefix)
    rows = request.filter.select(records)
    has_default_format = not any(map(request.has, ("format", "Format", "only_job_state")))
    if request.in_plain_words and has_default_format and rows:
        from flurm.client.squeue.plain_words import with_plain_words

        columns = with_plain_words(columns, records)
    if request.is_for_terminal and has_default_format:
        from flurm.client.squeue.gpu_column import with_gpu_column
        from flurm.client.squeue.whole_names import with_whole_names

        columns = with_gpu_column(with_whole_names(columns, rows, view), rows)
    if not (request.has("array") or request.has("array_unique")):
        rows = merge_pending_tasks(rows)
    if request.has("priority"):
        rows = [row for job in rows for row in _split_by_partition(job)]
    rows = sort_jobs(sort_latest_first(rows, view), _job_order(request), view)
    rows = expand_arrays(rows) if request.has("array") else rows
    return columns, [*map(_with_expanded_paths, rows)] if request.has("expand_patterns") else rows, view


def _with_expanded_paths(job: JobInfo) -> JobInfo:
    """Return the job with the filename patterns of its streams expanded."""
    from flurm.client.output.paths import expand_job_path

    patterns = {name: getattr(job, name) for name in ("std_in", "std_err") if getattr(job, name)}
    files = {
        name: str(expand_job_path(job, pattern, job.batch_host))
        for name, pattern in (patterns | {"std_out": job.std_out}).items()
    }
    return replace(job, **files)


def _split_by_partition(job: JobInfo) -> list[JobInfo]:
    """Return one record per partition in which a pending job may start."""
    partitions = (job.partition or "").split(",") if is_pending(job) else []
    if len(partitions) < 2:
        return [job]
    names = job.priority_array_names or job.priority_array_parts or ""
    priorities = dict(zip(names.split(","), job.priority_array, strict=False))
    return [replace(job, partition=name, priority=priorities.get(name, job.priority)) for name in partitions]


def build_step_table(
    request: SqueueRequest, records: list[StepInfo], view: FormatContext
) -> tuple[list[Column], list[StepInfo], FormatContext]:
    """Return the columns, the filtered and sorted steps, and the context for rendering."""
    error_prefix = "squeue: error: Invalid job step format specification"
    columns = _parse_columns(request, _STEP_FORMAT, STEP_FIELDS_BY_NAME, STEP_FIELDS_BY_LETTER, error_prefix)
    rows = [step for step in records if request.filter.matches_step(step)]
    return columns, sort_steps(rows, _option_or_default(request, "sort", "P,i"), view), view


def _parse_columns(
    request: SqueueRequest,
    default: str,
    fields_by_name: Mapping[str, FormatField],
    fields_by_letter: Mapping[str, FormatField],
    error_prefix: str,
    on_error: Callable[[str], None] = print_to_stderr,
) -> list[Column]:
    """Return squeue's columns from `-O`, or else from `-o`, or else from the `default` format."""
    if (text := request.value("Format")) is not None:
        return parse_long_format(text, fields_by_name, error_prefix, on_error)
    return parse_short_format(_option_or_default(request, "format", default), fields_by_letter, error_prefix, on_error)


def _option_or_default(request: SqueueRequest, name: str, default: str) -> str:
    """Return an option's argument, even if it is empty, or `default` if it is absent."""
    text = request.value(name)
    return default if text is None else text


def _show_flags(request: SqueueRequest) -> int:
    """Return the `ShowFlag` bits for squeue's job and step queries."""
    shows_hidden = request.has("all") or request.has("partitions")
    extra_flags = (ShowFlag.ALL if shows_hidden else 0) | (ShowFlag.DETAIL if request.has("details") else 0)
    return int(ShowFlag.LOCAL | extra_flags)


def _load_jobs(request: SqueueRequest, members: list[ControllerClient], *, is_named: bool = False) -> Iterable[JobInfo]:
    """Fetch the jobs for squeue from the clusters in `members`. This and reading the result can raise RpcError.

    A single requested job is looked up across the federation, unless --local is set or -M selected the cluster
    (`is_named`).
    """
    selectors, all_copies = request.filter.selectors, request.has("sibling")
    if selectors is not None and len(selectors) == 1:
        is_local, flags = is_named or request.has("local"), _show_flags(request)
        return federation.fetch_federated_job(
            selectors[0].job_id, members[0], flags, is_local=is_local, all_copies=all_copies
        )
    if len(members) == 1:  # The state of a federated job is known only after its copies have been merged.
        return _fetch_cluster_jobs(request, members[0], _state_flags(request.filter.states))
    return federation.load_federated_jobs(
        members, lambda member: list(_fetch_cluster_jobs(request, member)), all_copies=all_copies
    )


def _state_flags(states: list[int] | None) -> int:
    """Return the show flags with which the controller leaves out the jobs in other states."""
    if not states or ALL_STATES in states:
        return 0
    from protocol.state_filters import flags_for  # Most listings name no state.

    return flags_for(states)


def _fetch_cluster_jobs(
    request: SqueueRequest, controller: ControllerClient, state_flags: int = 0
) -> Iterator[JobInfo]:
    """Fetch one cluster's jobs, only those of one user if squeue's filter names exactly one."""
    flags, users = _show_flags(request) | state_flags, request.filter.users
    if users is not None and len(users - {NO_VAL}) == 1:
        (uid,) = users - {NO_VAL}
        query = UserJobsRequest(user_id=uid, show_flags=flags)
        return stream_jobs(controller, MessageType.REQUEST_JOB_USER_INFO, query)
    return stream_jobs(controller, MessageType.REQUEST_JOB_INFO, JobInfoRequest(show_flags=flags))


def _load_steps(request: SqueueRequest, members: list[ControllerClient]) -> list[StepInfo]:
    """Fetch the steps for `squeue -s` from the clusters in `members`. An unknown job has none."""
    step_id = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    selectors = request.filter.selectors
    if selectors is not None and len(selectors) == 1:
        step_id.job_id = selectors[0].job_id
    query = StepInfoRequest(step_id=step_id, show_flags=_show_flags(request))
    try:
        msg_type = MessageType.REQUEST_JOB_STEP_INFO
        responses = federation.query_members(members, lambda client: client.fetch(StepInfoResponse, msg_type, query))
        return [step for _, response in responses for step in response.job_steps]
    except RpcError as error:
        if error.number == Errno.ESLURM_INVALID_JOB_ID:
            return []
        raise CommandError(f"slurm_load_job_steps error: {error}") from error


def _resolve_node_names(names: set[str], controller: ControllerClient, *, must_exist: bool) -> set[str]:
    """Resolve node names, hostnames and `localhost` to node names, preferring an exact node name."""
    try:
        nodes = load_nodes(controller)
    except RpcError as error:
        raise CommandError(f"slurm_load_node error: {error}") from error
    resolved = names & {node.name or "" for node in nodes}
    for name in sort_hostnames(names - resolved):
        hosts = _local_hostnames() if name == "localhost" else (name,)
        candidates = ({node.name or "" for node in nodes if host in (node.name, node.node_hostname)} for host in hosts)
        on_host = next(filter(None, candidates), set())
        if must_exist and not on_host:
            raise CommandError(f"squeue: error: Invalid node name {name}")
        resolved |= on_host
    return resolved


def _local_hostnames() -> tuple[str, ...]:
    """Return this host's short name, its full name and `localhost`, in order of preference."""
    full = socket.gethostname()
    return full.partition(".")[0], full, "localhost"

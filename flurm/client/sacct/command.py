"""The sacct command: shows current and past jobs and steps from the accounting history."""

import os
import re
import sys
import time
from collections.abc import Callable

from flurm.client import cluster_selection, formatting, help_lists
from flurm.client.accounting import table
from flurm.client.accounting.connection import (
    AccountingClient,
    open_accounting,
    parse_gid,
    parse_past_time,
    parse_uid,
    split_commas,
)
from flurm.client.accounting.units import parse_display_unit
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.formatting import format_ctime
from flurm.client.help_lists import HelpList
from flurm.client.options import JSON_YAML_OPTIONS, ParsedOptions, UsageError, flag, optional_arg, parse, with_arg
from flurm.client.sacct import jobcomp
from flurm.client.sacct.fields import (
    COLUMNS,
    JOB_FLAG_NAMES,
    LONG_FORMAT,
    NEWER_COLUMNS,
    SacctRow,
    expand_array_tasks,
    format_job_id,
    parse_job_state,
)
from flurm.client.steps.step_ids import parse_selected_step
from flurm.client.users import current_uid
from flurm.slurm import name_service
from flurm.slurm import state_names as bridge_state_names
from flurm.slurm.periods import day_start
from flurm.slurm.state_names import format_job_state
from flurm.slurm.times import parse_minutes
from protocol import credential
from protocol import messages as wire
from protocol.constants import JOB_STATE_END, NO_VAL, JobReason, JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.versions import Version

_NAME_LISTS = (
    table.help_format_list(COLUMNS),
    HelpList("helpstate", [format_job_state(state) for state in JobState if state < JOB_STATE_END], 4, 19),
    HelpList("helpreason", [reason.text for reason in JobReason], 2, 39),
)
OPTIONS = (
    *table.LAYOUT_OPTIONS, with_arg("delimiter"), with_arg("format", "o", "format", "fields"), flag("brief", "b"),
    *help_lists.help_list_options(_NAME_LISTS), flag("helpformat", "", "help-fields"), flag("usage", "U"),
    flag("allusers", "a"), flag("allclusters", "L"), flag("allocations", "X"), flag("duplicates", "D"),
    flag("truncate", "T"), flag("batch_script", "B"), flag("env_vars"), with_arg("jobs", "j"),
    with_arg("user", "u", "user", "uid"), with_arg("accounts", "A"), with_arg("partition", "r"), with_arg("name"),
    with_arg("state", "s"), with_arg("qos", "q"), with_arg("nodelist", "N"), with_arg("clusters", "M"),
    with_arg("wckeys", "W"), with_arg("constraints", "C"), with_arg("starttime", "S"), with_arg("endtime", "E"),
    flag("federation"), flag("local"), flag("long", "l"), with_arg("units"), flag("noconvert"),
    with_arg("group", "g", "group", "gid"), with_arg("nnodes", "i"), with_arg("ncpus", "I"),
    with_arg("timelimit_min", "k"), with_arg("timelimit_max", "K"), with_arg("associations", "x"),
    with_arg("reason", "R"), with_arg("flags", "F"), flag("array"), optional_arg("whole_hetjob"), flag("use_local_uid"),
    flag("verbose", "v"), flag("completion", "c"), with_arg("file", "f"), flag("expand_patterns"), *JSON_YAML_OPTIONS,
)  # fmt: skip
_DEFAULT_FORMAT, _BRIEF_FORMAT = "jobid,jobname,partition,account,alloccpus,state,exitcode", "jobid,state,exitcode"
_FLAGS = {
    "allocations": JobCondFlag.NO_STEP, "duplicates": JobCondFlag.DUP, "truncate": JobCondFlag.NO_TRUNC,
    "batch_script": JobCondFlag.SCRIPT, "env_vars": JobCondFlag.ENV,
}  # fmt: skip
_LIST_OPTIONS = (
    "format", "jobs", "user", "accounts", "partition", "name", "state", "qos", "nodelist", "clusters", "wckeys",
    "constraints", "group", "associations", "reason", "flags",
)  # fmt: skip
_NO_MATCH_IF_EMPTY = ("user", "accounts", "partition", "name", "qos", "nodelist", "clusters", "group", "flags")
"""If one of these is empty, for example from an unset variable, Slurm finds no jobs.

An empty constraint list matches jobs without constraints, and other empty filters are ignored.
"""
_WHOLE_HETJOB_FLAGS = {"yes": JobCondFlag.WHOLE_HETJOB, "no": JobCondFlag.NO_WHOLE_HETJOB}
_OPTIONS_IMPLYING_START = {"jobs", "state", "endtime"}
"""Without any of these options, the time window starts at midnight."""


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sacct and return its exit status."""
    parsed, operands = parse("sacct", OPTIONS, argv)
    if operands:
        raise UsageError(f"sacct: error: Unknown arguments: {' '.join(operands)}")
    options = table.collect_options(_normalize_user_options(parsed), *_LIST_OPTIONS)
    if help_lists.print_if_requested(_NAME_LISTS, options):
        return 0
    if options.keys() & {"completion", "file"}:
        try:
            jobcomp.print_completed_jobs(options, controller().config)
        except ValueError as error:
            raise CommandError(f"sacct: error: {error}") from error
        return 0
    if options.keys() >= {"batch_script", "env_vars"}:
        raise CommandError("sacct: fatal: Options --batch-script and --env-vars are mutually exclusive")
    if options.keys() & {"batch_script", "env_vars"} and not options.get("jobs"):
        raise CommandError("sacct: fatal: --batch-script and --env-vars require a job list (-j)")
    with open_accounting("sacct", controller()) as client:
        formats = [options.get("format")]
        if "brief" in options:
            formats.append(_BRIEF_FORMAT)
        if "long" in options:
            formats.append(LONG_FORMAT)
        format_spec = ",".join(filter(None, formats)) or os.environ.get("SACCT_FORMAT", _DEFAULT_FORMAT)
        columns = table.select_columns(format_spec, COLUMNS, NEWER_COLUMNS)
        unit = parse_display_unit(options.get("units"), converts="noconvert" not in options)
        if cluster_selection.wants_federation("sacct", options, controller()) and (federation := client.federation()):
            options["clusters"] = ",".join(cluster.name or "" for cluster in federation.cluster_list or ())
        jobs = _fetch_jobs(options, client)
        if "expand_patterns" in options:
            _expand_file_patterns(jobs)
        if options.keys() & {"json", "yaml"}:
            from flurm.client.structured_output import StructuredPrinter

            return StructuredPrinter("sacct", options, controller()).print_accounting_records(
                Dbd.DBD_GET_JOBS_COND, jobs
            )
        if options.keys() & {"batch_script", "env_vars"}:
            _print_job_texts(jobs, is_script="batch_script" in options, no_header="noheader" in options)
        else:
            rows = (
                SacctRow(job, step, client, unit)
                for job in jobs
                for step in ([None, *job.steps] if job.show_full else job.steps)
            )
            table.print_table(columns, rows, options)
    return 0


def _expand_file_patterns(jobs: list[wire.DbJob]) -> None:
    """Replace the jobs' stdin, stdout and stderr patterns with the actual file names."""
    from flurm.client.output.paths import expand_db_job_path

    for job in jobs:
        for name in ("std_in", "std_out", "std_err"):
            if pattern := getattr(job, name):
                setattr(job, name, str(expand_db_job_path(job, pattern)))


def _normalize_user_options(parsed: ParsedOptions) -> ParsedOptions:
    """Treat `-u -1` as `--allusers`, and drop the `--user` options that precede either."""
    normalized: ParsedOptions = []
    for option in parsed:
        if option in (("allusers", None), ("user", "-1")):
            normalized = [*(earlier for earlier in normalized if earlier[0] != "user"), ("allusers", None)]
        else:
            normalized.append(option)
    return normalized


def _fetch_jobs(options: dict[str, str | None], client: AccountingClient) -> list[wire.DbJob]:
    """Return the jobs that match the options, in display order."""
    cond = _build_job_filter(options, client)
    start_s, end_s = _effective_window(cond)
    if end_s < start_s:
        start, end = formatting.format_time(start_s), formatting.format_time(end_s)
        raise ValueError(f"Start time ({start}) requested is after end time ({end}).")
    if "verbose" in options:
        print(_describe_window(cond), file=sys.stderr)
    if any(name in options and not split_commas(options[name]) for name in _NO_MATCH_IF_EMPTY):
        return []
    jobs = client.fetch_items(Dbd.DBD_GET_JOBS_COND, cond)
    if "array" in options:
        jobs = [task for job in jobs for task in expand_array_tasks(job)]
    for job in jobs if "use_local_uid" in options else ():
        if job.user and (uid := name_service.uid_of(job.user)) is not None:
            job.uid = uid
    for job in jobs:
        _sum_step_cpu_times(job, client)
    return sorted(jobs, key=job_sort_key)


def _sum_step_cpu_times(job: wire.DbJob, client: AccountingClient) -> None:
    """Set a job's CPU times to the sum over its steps, since JSON and YAML output shows the record as it is."""
    for kind in ("user", "sys", "tot"):
        seconds, microseconds = divmod(SacctRow(job, None, client).cpu_us(kind), 10**6)
        setattr(job, f"{kind}_cpu_sec", seconds)
        setattr(job, f"{kind}_cpu_usec", microseconds)


def job_sort_key(job: wire.DbJob) -> tuple[int, ...]:
    """Return sacct's sort key: submit time, with array jobs last within a second."""
    return job.submit, job.array_job_id, job.array_task_id, job.jobid


def _build_job_filter(options: dict[str, str | None], client: AccountingClient) -> wire.DbJobCond:
    """Build the accounting query for sacct's filter options. Raises ValueError.

    Without --user, --allusers or --jobs, a user other than root gets only their own jobs.
    """
    user_names = split_commas(options.get("user"))
    cluster_names = split_commas(options.get("clusters")) or [client.cluster]
    if not (user_names or options.keys() & {"allusers", "jobs"}) and current_uid():
        user_names = [str(current_uid())]
    cpus, nodes = _parse_range(options.get("ncpus")), _parse_range(options.get("nnodes"))
    hetjob_flag = (
        table.match_keyword(options["whole_hetjob"] or "yes", _WHOLE_HETJOB_FLAGS, "--whole-hetjob")
        if "whole_hetjob" in options
        else 0
    )
    no_constraints = ("",) if "constraints" in options else ()
    return wire.DbJobCond(
        acct_list=split_commas(options.get("accounts")),
        cluster_list=None if "allclusters" in options or {"all", "-1"} & {*cluster_names} else cluster_names,
        constraint_list=[*(split_commas(options.get("constraints")) or no_constraints)],
        flags=sum(bit for name, bit in _FLAGS.items() if name in options) ^ JobCondFlag.NO_TRUNC | hetjob_flag,
        db_flags=sum({_parse_job_flag(item) for item in split_commas(options.get("flags"))}) or DbJobFlag.NOTSET,
        jobname_list=split_commas(options.get("name")),
        partition_list=split_commas(options.get("partition")),
        qos_list=[str(client.resolve_id("qos", item)) for item in split_commas(options.get("qos"))],
        step_list=[_parse_job_selector(item, client) for item in split_commas(options.get("jobs"))] or None,
        state_list=[str(parse_job_state(item)) for item in split_commas(options.get("state"))] or None,
        usage_start=parse_past_time(
            options.get("starttime") or (None if options.keys() & _OPTIONS_IMPLYING_START else "00:00")
        ),
        usage_end=parse_past_time(options.get("endtime")),
        used_nodes=options.get("nodelist"),
        userid_list=[str(parse_uid(item)) for item in user_names],
        wckey_list=split_commas(options.get("wckeys")),
        associd_list=split_commas(options.get("associations")),
        groupid_list=[str(parse_gid(item)) for item in split_commas(options.get("group"))],
        reason_list=[_parse_reason(item) for item in split_commas(options.get("reason"))],
        cpus_min=cpus[0],
        cpus_max=cpus[1],
        nodes_min=nodes[0],
        nodes_max=nodes[1],
        timelimit_min=_parse_optional_minutes(options.get("timelimit_min")),
        timelimit_max=_parse_optional_minutes(options.get("timelimit_max")),
    )


def _effective_window(cond: wire.DbJobCond) -> tuple[int, int]:
    """Return the query's `(start, end)` times with sacct's defaults applied."""
    now_s = int(time.time())
    start_s = cond.usage_start or (0 if cond.step_list else now_s if cond.state_list else day_start(now_s))
    return start_s, cond.usage_end or (start_s if cond.state_list and start_s else now_s)


def _describe_window(cond: wire.DbJobCond) -> str:
    """Return the --verbose message that shows the time window of the query."""
    start_s, end_s = _effective_window(cond)
    state_names = (
        ",".join(bridge_state_names.format_job_state(int(state or 0)) for state in cond.state_list or ()) or "Eligible"
    )
    return (
        f"sacct: Jobs {state_names} in the time window from {format_ctime(start_s) if start_s else 'Epoch 0'} "
        f"to {format_ctime(end_s)}"
    )


def _parse_job_flag(text: str) -> int:
    """Return the bit for a name in sacct's `--flags`, such as `SchedBackfill`. Raises ValueError."""
    return table.match_keyword(text, {name: bit for bit, name in JOB_FLAG_NAMES.items()}, "job flag")


def _parse_range(text: str | None) -> tuple[int, int]:
    """Parse a range such as `2-8`. A single number gets the upper bound 0, which means an exact match."""
    if not (match := re.fullmatch(r"([0-9]{1,6}k|[0-9]{1,9})(?:-([0-9]{1,6}k|[0-9]{1,9}))?", (text or "0").lower())):
        raise ValueError(f"'{text}' is not a number or a range such as 2-8")
    minimum, maximum = (int(bound.removesuffix("k")) << 10 * bound.endswith("k") for bound in match.groups("0"))
    return minimum, maximum


def _parse_optional_minutes(text: str | None) -> int:
    """Parse a Slurm duration into minutes, or return 0 if there is no text."""
    return parse_minutes(text) if text else 0


def _parse_job_selector(text: str, client: AccountingClient) -> wire.SelectedStep:
    """Parse a job id or SLUID with an optional step. Raises ValueError."""
    job, dot, step = text.partition(".")
    if not re.fullmatch(credential.SLUID_PATTERN, job):
        return parse_selected_step(text)
    if client.version < Version.V26_05:
        raise ValueError(f"{job}: slurmdbd older than 26.05 accepts only numeric job ids")
    selector = parse_selected_step(f"1{dot}{step}")
    selector.step_id.job_id, selector.step_id.sluid = NO_VAL, credential.parse_sluid(job)
    return selector


def _parse_reason(text: str) -> str:
    """Return the numeric code of a pending reason as a string. Raises ValueError."""
    for reason in JobReason:
        if reason.text.lower() == text.lower():
            return str(int(reason))
    raise ValueError(f"Unrecognized job reason value: {text}")


def _print_job_texts(jobs: list[wire.DbJob], *, is_script: bool, no_header: bool) -> None:
    """Print each job's batch script or, if `is_script` is false, its environment."""
    title = "Batch Script for {}" if is_script else "Environment used for {} (must be batch to display)"
    for job in jobs:
        text = (job.script if is_script else job.env) or "NONE\n"
        lines = (text,) if no_header else (title.format(format_job_id(job)), "-" * 80, text, "")
        sys.stdout.buffer.write("\n".join(lines).encode(errors="surrogateescape"))

"""sacct: jobs and steps, also those that have ended long ago."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable

from flurm.accounting.periods import day_of
from flurm.bridge import states, users
from flurm.bridge.states import job_state
from flurm.bridge.times import parse_minutes
from flurm.client import clusters, name_lists, texts
from flurm.client.accounting import table
from flurm.client.accounting.amounts import unit_named
from flurm.client.accounting.asking import Accounts, accounts, gid_of, moment, parts, uid_of
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.name_lists import NameList
from flurm.client.options import DOCUMENTS, Given, UsageError, flag, maybe, parse, takes
from flurm.client.sacct import completion
from flurm.client.sacct.fields import COLUMNS, FLAGS, LONG, NEWER, Line, job_name, state_named, tasks_of
from flurm.client.steps.names import selected
from flurm.client.texts import clock
from protocol import messages as wire
from protocol.constants import JOB_STATE_END, NO_VAL, JobReason, JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.credential import SLUID, sluid_number
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.versions import Version

__all__ = ["OPTIONS", "run"]

_NAME_LISTS = (
    table.titles(COLUMNS),
    NameList("helpstate", [job_state(each) for each in JobState if each < JOB_STATE_END], 4, 19),
    NameList("helpreason", [each.text for each in JobReason], 2, 39),
)
OPTIONS = (
    *table.LAYOUTS, takes("delimiter"), takes("format", "o", "format", "fields"), flag("brief", "b"),
    *name_lists.options_for(_NAME_LISTS), flag("helpformat", "", "help-fields"), flag("usage", "U"),
    flag("allusers", "a"), flag("allclusters", "L"), flag("allocations", "X"),
    flag("duplicates", "D"), flag("truncate", "T"), flag("batch_script", "B"), flag("env_vars"), takes("jobs", "j"),
    takes("user", "u", "user", "uid"), takes("accounts", "A"), takes("partition", "r"), takes("name"),
    takes("state", "s"), takes("qos", "q"), takes("nodelist", "N"), takes("clusters", "M"), takes("wckeys", "W"),
    takes("constraints", "C"), takes("starttime", "S"), takes("endtime", "E"), flag("federation"), flag("local"),
    flag("long", "l"), takes("units"), flag("noconvert"), takes("group", "g", "group", "gid"), takes("nnodes", "i"),
    takes("ncpus", "I"), takes("timelimit_min", "k"), takes("timelimit_max", "K"), takes("associations", "x"),
    takes("reason", "R"), takes("flags", "F"), flag("array"), maybe("whole_hetjob"), flag("use_local_uid"),
    flag("verbose", "v"), flag("completion", "c"), takes("file", "f"), flag("expand_patterns"), *DOCUMENTS,
)  # fmt: skip
_USUAL, _BRIEF = "jobid,jobname,partition,account,alloccpus,state,exitcode", "jobid,state,exitcode"
_FLAGS = {
    "allocations": JobCondFlag.NO_STEP, "duplicates": JobCondFlag.DUP, "truncate": JobCondFlag.NO_TRUNC,
    "batch_script": JobCondFlag.SCRIPT, "env_vars": JobCondFlag.ENV,
}  # fmt: skip
_LISTS = (
    "format", "jobs", "user", "accounts", "partition", "name", "state", "qos", "nodelist", "clusters", "wckeys",
    "constraints", "group", "associations", "reason", "flags",
)  # fmt: skip
_NONE_IF_EMPTY = ("user", "accounts", "partition", "name", "qos", "nodelist", "clusters", "group", "flags")
"""With one of these empty, as by a variable that is not set, Slurm finds no job. Empty constraints mean the jobs that
have none; other empty filters it passes over."""
_WHOLE = {"yes": JobCondFlag.WHOLE_HETJOB, "no": JobCondFlag.NO_WHOLE_HETJOB}
_OWN_START = {"jobs", "state", "endtime"}
"""Without these, jobs are shown since midnight."""


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print what is asked for."""
    given, operands = parse("sacct", OPTIONS, argv)
    if operands:
        raise UsageError(f"sacct: error: Unknown arguments: {' '.join(operands)}")
    options = table.options_of(_of_whom(given), *_LISTS)
    if name_lists.told(_NAME_LISTS, options):
        return 0
    if options.keys() & {"completion", "file"}:
        try:
            completion.show(options, controller().config)
        except ValueError as error:
            raise CommandError(f"sacct: error: {error}") from error
        return 0
    if options.keys() >= {"batch_script", "env_vars"}:
        raise CommandError("sacct: fatal: Options --batch-script and --env-vars are mutually exclusive")
    if options.keys() & {"batch_script", "env_vars"} and not options.get("jobs"):
        raise CommandError("sacct: fatal: --batch-script and --env-vars require a job list (-j)")
    with accounts("sacct", controller()) as asked:
        formats = [options.get("format"), _BRIEF * ("brief" in options), LONG * ("long" in options)]
        wanted = ",".join(filter(None, formats)) or os.environ.get("SACCT_FORMAT", _USUAL)
        columns = table.chosen(wanted, COLUMNS, NEWER)
        unit = unit_named(options.get("units"), converts="noconvert" not in options)
        if clusters.wants_federation("sacct", options, controller()) and (federation := asked.federation()):
            options["clusters"] = ",".join(each.name or "" for each in federation.cluster_list or ())
        jobs = _jobs(options, asked)
        if "expand_patterns" in options:
            _name_files(jobs)
        if options.keys() & {"json", "yaml"}:
            from flurm.client.documents import Printer

            return Printer("sacct", options, controller()).listed(Dbd.DBD_GET_JOBS_COND, jobs)
        if options.keys() & {"batch_script", "env_vars"}:
            _show_texts(jobs, is_script="batch_script" in options, is_bare="noheader" in options)
        else:
            lines = (Line(job, step, asked, unit) for job in jobs for step in [None] * job.show_full + job.steps)
            table.show(columns, lines, options)
    return 0


def _name_files(jobs: list[wire.DbJob]) -> None:
    """Put the names of files for the patterns of their scripts' streams."""
    from flurm.client.job_files import file_of_past

    for job in jobs:
        for name in ("std_in", "std_out", "std_err"):
            if pattern := getattr(job, name):
                setattr(job, name, str(file_of_past(job, pattern)))


def _of_whom(given: Given) -> Given:
    """`-u -1` is `--allusers`, which undoes the names before it."""
    found: Given = []
    for option in given:
        if option in (("allusers", None), ("user", "-1")):
            found = [*(each for each in found if each[0] != "user"), ("allusers", None)]
        else:
            found.append(option)
    return found


def _jobs(options: dict[str, str | None], asked: Accounts) -> list[wire.DbJob]:
    cond = _filter(options, asked)
    start_s, end_s = _span_s(cond)
    if end_s < start_s:
        start, end = texts.moment(start_s), texts.moment(end_s)
        raise ValueError(f"Start time ({start}) requested is after end time ({end}).")
    if "verbose" in options:
        print(_window(cond), file=sys.stderr)
    if any(name in options and not parts(options[name]) for name in _NONE_IF_EMPTY):
        return []
    jobs = asked.items(Dbd.DBD_GET_JOBS_COND, cond)
    if "array" in options:
        jobs = [task for job in jobs for task in tasks_of(job)]
    for job in jobs if "use_local_uid" in options else ():
        if job.user and (uid := users.uid_of(job.user)) is not None:
            job.uid = uid
    for job in jobs:
        _add_up_cpu_times(job, asked)
    return sorted(jobs, key=place_in_list)


def _add_up_cpu_times(job: wire.DbJob, asked: Accounts) -> None:
    """Only steps are told with theirs, and documents show what the record has."""
    for kind in ("user", "sys", "tot"):
        seconds, microseconds = divmod(Line(job, None, asked).cpu_us(kind), 10**6)
        setattr(job, f"{kind}_cpu_sec", seconds)
        setattr(job, f"{kind}_cpu_usec", microseconds)


def place_in_list(job: wire.DbJob) -> tuple[int, ...]:
    """By the second of submission, and within it arrays last."""
    return job.submit, job.array_job_id, job.array_task_id, job.jobid


def _filter(options: dict[str, str | None], asked: Accounts) -> wire.DbJobCond:
    whose = parts(options.get("user"))
    names = parts(options.get("clusters")) or [asked.cluster]
    if not (whose or options.keys() & {"allusers", "jobs"}) and os.getuid():
        whose = [str(os.getuid())]
    cpus, nodes = _span(options.get("ncpus")), _span(options.get("nnodes"))
    whole = table.named(options["whole_hetjob"] or "yes", _WHOLE, "--whole-hetjob") if "whole_hetjob" in options else 0
    return wire.DbJobCond(
        acct_list=parts(options.get("accounts")),
        cluster_list=None if "allclusters" in options or {"all", "-1"} & {*names} else names,
        constraint_list=parts(options.get("constraints")) or [""] * ("constraints" in options),
        flags=sum(its for name, its in _FLAGS.items() if name in options) ^ JobCondFlag.NO_TRUNC | whole,
        db_flags=sum({_scheduler(each) for each in parts(options.get("flags"))}) or DbJobFlag.NOTSET,
        jobname_list=parts(options.get("name")),
        partition_list=parts(options.get("partition")),
        qos_list=[str(asked.id_of("qos", each)) for each in parts(options.get("qos"))],
        step_list=[_selected(each, asked) for each in parts(options.get("jobs"))] or None,
        state_list=[str(state_named(each)) for each in parts(options.get("state"))] or None,
        usage_start=moment(options.get("starttime") or (None if options.keys() & _OWN_START else "00:00")),
        usage_end=moment(options.get("endtime")),
        used_nodes=options.get("nodelist"),
        userid_list=[str(uid_of(each)) for each in whose],
        wckey_list=parts(options.get("wckeys")),
        associd_list=parts(options.get("associations")),
        groupid_list=[str(gid_of(each)) for each in parts(options.get("group"))],
        reason_list=[_reason(each) for each in parts(options.get("reason"))],
        cpus_min=cpus[0],
        cpus_max=cpus[1],
        nodes_min=nodes[0],
        nodes_max=nodes[1],
        timelimit_min=_minutes(options.get("timelimit_min")),
        timelimit_max=_minutes(options.get("timelimit_max")),
    )


def _span_s(cond: wire.DbJobCond) -> tuple[int, int]:
    now_s = int(time.time())
    start_s = cond.usage_start or (0 if cond.step_list else now_s if cond.state_list else day_of(now_s))
    return start_s, cond.usage_end or (start_s if cond.state_list and start_s else now_s)


def _window(cond: wire.DbJobCond) -> str:
    """Which time is looked at, which is not obvious where it was not given."""
    start_s, end_s = _span_s(cond)
    which = ",".join(states.job_state(int(each or 0)) for each in cond.state_list or ()) or "Eligible"
    return f"sacct: Jobs {which} in the time window from {clock(start_s) if start_s else 'Epoch 0'} to {clock(end_s)}"


def _scheduler(word: str) -> int:
    return table.named(word, {name: its for its, name in FLAGS.items()}, "job flag")


def _span(text: str | None) -> tuple[int, int]:
    """`2-8`; of `2` the upper end is 0, which means just so many."""
    if not (found := re.fullmatch(r"([0-9]{1,6}k|[0-9]{1,9})(?:-([0-9]{1,6}k|[0-9]{1,9}))?", (text or "0").lower())):
        raise ValueError(f"'{text}' is not a number or a range such as 2-8")
    least, most = (int(each.removesuffix("k")) << 10 * each.endswith("k") for each in found.groups("0"))
    return least, most


def _minutes(text: str | None) -> int:
    return parse_minutes(text) if text else 0


def _selected(text: str, asked: Accounts) -> wire.SelectedStep:
    """A job by its number or its SLUID, or a step of it. Raises ValueError."""
    job, dot, step = text.partition(".")
    if not re.fullmatch(SLUID, job):
        return selected(text)
    if asked.version < Version.V26_05:
        raise ValueError(f"{job}: slurmdbd older than 26.05 accepts only numeric job ids")
    found = selected(f"1{dot}{step}")
    found.step_id.job_id, found.step_id.sluid = NO_VAL, sluid_number(job)
    return found


def _reason(word: str) -> str:
    for each in JobReason:
        if each.text.lower() == word.lower():
            return str(int(each))
    raise ValueError(f"Unrecognized job reason value: {word}")


def _show_texts(jobs: list[wire.DbJob], *, is_script: bool, is_bare: bool) -> None:
    title = "Batch Script for {}" if is_script else "Environment used for {} (must be batch to display)"
    for job in jobs:
        text = (job.script if is_script else job.env) or "NONE\n"
        lines = (text,) if is_bare else (title.format(job_name(job)), "-" * 80, text, "")
        sys.stdout.buffer.write("\n".join(lines).encode(errors="surrogateescape"))

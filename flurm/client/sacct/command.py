"""sacct: jobs and steps, also those that have ended long ago."""

from __future__ import annotations

import grp
import os
import re
import sys
from collections.abc import Callable

from flurm.bridge import states
from flurm.bridge.times import parse_minutes
from flurm.client import clusters
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, accounts, moment, parts, uid_of
from flurm.client.connection import Controller
from flurm.client.options import DOCUMENTS, UsageError, flag, parse, takes
from flurm.client.sacct.amounts import unit_named
from flurm.client.sacct.fields import COLUMNS, LONG, STEPS, Line, job_name
from protocol import messages as wire
from protocol.constants import NO_VAL, JobReason
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import JobCondFlag

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    *table.LAYOUTS, takes("delimiter"), takes("format", "o", "format", "fields"), flag("brief", "b"),
    flag("helpformat", "e"), flag("allusers", "a"), flag("allclusters", "L"), flag("allocations", "X"),
    flag("duplicates", "D"), flag("truncate", "T"), flag("batch_script", "B"), flag("env_vars"), takes("jobs", "j"),
    takes("user", "u", "user", "uid"), takes("accounts", "A"), takes("partition", "r"), takes("name"),
    takes("state", "s"), takes("qos", "q"), takes("nodelist", "N"), takes("clusters", "M"), takes("wckeys", "W"),
    takes("constraints", "C"), takes("starttime", "S"), takes("endtime", "E"), flag("federation"), flag("local"),
    flag("long", "l"), takes("units"), flag("noconvert"), takes("group", "g", "group", "gid"), takes("nnodes", "i"),
    takes("ncpus", "I"), takes("timelimit_min", "k"), takes("timelimit_max", "K"), takes("associations", "x"),
    takes("reason"), *DOCUMENTS,
)  # fmt: skip
_USUAL, _BRIEF = "jobid,jobname,partition,account,alloccpus,state,exitcode", "jobid,state,exitcode"
_FLAGS = {
    "allocations": JobCondFlag.NO_STEP, "duplicates": JobCondFlag.DUP, "truncate": JobCondFlag.NO_TRUNC,
    "batch_script": JobCondFlag.SCRIPT, "env_vars": JobCondFlag.ENV,
}  # fmt: skip
_SAID_ONCE = ("starttime", "endtime", "delimiter", "units", "nnodes", "ncpus", "timelimit_min", "timelimit_max")
_OWN_START = {"jobs", "state", "endtime"}
"""Without these, jobs are shown since midnight."""


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print what is asked for."""
    given, operands = parse("sacct", OPTIONS, argv)
    if operands:
        raise UsageError(f"sacct: error: Unknown arguments: {' '.join(operands)}")
    options: dict[str, str | None] = {}
    for name, value in given:
        options[name] = f"{options[name]},{value}" if options.get(name) and name not in _SAID_ONCE else value
    if "helpformat" in options:
        print("\n".join(sorted(each.title for each in COLUMNS)))
        return 0
    with accounts("sacct", controller()) as asked:
        formats = [options.get("format"), _BRIEF * ("brief" in options), LONG * ("long" in options)]
        columns = table.chosen(",".join(filter(None, formats)) or os.environ.get("SACCT_FORMAT", _USUAL), COLUMNS)
        unit = unit_named(options.get("units"), converts="noconvert" not in options)
        if clusters.wants_federation("sacct", options, controller()) and (federation := asked.federation()):
            options["clusters"] = ",".join(each.name or "" for each in federation.cluster_list or ())
        jobs = asked.items(Dbd.DBD_GET_JOBS_COND, _filter(options, asked))
        jobs.sort(key=lambda job: (job.submit, job.array_job_id or job.jobid, job.array_task_id))
        if options.keys() & {"json", "yaml"}:
            from flurm.client.documents import Printer

            return Printer("sacct", options, controller()).listed(Dbd.DBD_GET_JOBS_COND, jobs)
        if options.keys() & {"batch_script", "env_vars"}:
            _show_texts(jobs, is_script="batch_script" in options)
        else:
            lines = (Line(job, step, asked, unit) for job in jobs for step in [None] * job.show_full + job.steps)
            table.show(columns, lines, options)
    return 0


def _filter(options: dict[str, str | None], asked: Accounts) -> wire.DbJobCond:
    users = parts(options.get("user"))
    names = parts(options.get("clusters")) or [asked.cluster]
    if not (users or options.keys() & {"allusers", "jobs"}) and os.getuid():
        users = [str(os.getuid())]
    cpus, nodes = _span(options.get("ncpus")), _span(options.get("nnodes"))
    return wire.DbJobCond(
        acct_list=parts(options.get("accounts")),
        cluster_list=None if "allclusters" in options or {"all", "-1"} & {*names} else names,
        constraint_list=parts(options.get("constraints")),
        flags=sum(its for name, its in _FLAGS.items() if name in options) ^ JobCondFlag.NO_TRUNC,
        jobname_list=parts(options.get("name")),
        partition_list=parts(options.get("partition")),
        qos_list=[str(asked.id_of("qos", each)) for each in parts(options.get("qos"))],
        step_list=[_named(each) for each in parts(options.get("jobs"))] or None,
        state_list=[_state(each) for each in parts(options.get("state"))] or None,
        usage_start=moment(options.get("starttime") or (None if options.keys() & _OWN_START else "00:00")),
        usage_end=moment(options.get("endtime")),
        used_nodes=options.get("nodelist"),
        userid_list=[str(uid_of(each)) for each in users],
        wckey_list=parts(options.get("wckeys")),
        associd_list=parts(options.get("associations")),
        groupid_list=[_gid(each) for each in parts(options.get("group"))],
        reason_list=[_reason(each) for each in parts(options.get("reason"))],
        cpus_min=cpus[0],
        cpus_max=cpus[1],
        nodes_min=nodes[0],
        nodes_max=nodes[1],
        timelimit_min=_minutes(options.get("timelimit_min")),
        timelimit_max=_minutes(options.get("timelimit_max")),
    )


def _span(text: str | None) -> tuple[int, int]:
    """`2-8`; of `2` the upper end is 0, which means just so many."""
    if not (found := re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", text or "0")):
        raise ValueError(f"'{text}' is no count, and no range such as 2-8")
    return int(found[1]), int(found[2] or 0)


def _minutes(text: str | None) -> int:
    return parse_minutes(text) if text else 0


def _gid(word: str) -> str:
    try:
        return word if word.isdecimal() else str(grp.getgrnam(word).gr_gid)
    except KeyError:
        raise ValueError(f"Invalid group id: {word}") from None


def _reason(word: str) -> str:
    for each in JobReason:
        if each.text.lower() == word.lower():
            return str(int(each))
    raise ValueError(f"Unrecognized job reason value: {word}")


def _state(word: str) -> str:
    if (state := states.job_state_named(word)) is None:
        raise ValueError(f"Unrecognized job state value: {word}")
    return str(int(state))


def _named(word: str) -> wire.SelectedStep:
    by_name = {name: number for number, name in STEPS.items()}
    if not (found := re.fullmatch(rf"(\d+)(?:_(\d+))?(?:\+(\d+))?(?:\.(\d+|{'|'.join(by_name)}))?", word)):
        raise ValueError(f"Bad job/step specified: {word}")
    job, task, part, step = (by_name.get(each) or int(each or NO_VAL) for each in found.groups())
    return wire.SelectedStep(wire.StepId(0, job, step, NO_VAL), task, part)


def _show_texts(jobs: list[wire.DbJob], *, is_script: bool) -> None:
    title = "Batch Script for {}" if is_script else "Environment used for {} (must be batch to display)"
    for job in jobs:
        lines = title.format(job_name(job)), "-" * 80, (job.script if is_script else job.env) or "NONE\n", ""
        sys.stdout.buffer.write("\n".join(lines).encode(errors="surrogateescape"))

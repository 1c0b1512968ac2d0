"""`sacct --completion`: the jobs in the file of JobCompType=jobcomp/filetxt, which needs no accounting.

Slurm's goes by few of its filters there and passes over the rest; here each that is given counts, or is refused.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from flurm.bridge import states
from flurm.bridge.times import full_span
from flurm.client.accounting import table
from flurm.client.accounting.asking import gid_of, moment, parts, uid_of
from flurm.client.sacct.fields import COLUMNS, state_named
from flurm.client.steps.names import selected
from flurm.config import Config
from flurm.core.records.case import lowered
from protocol.constants import NO_VAL
from protocol.hostlist import expand

__all__ = ["show"]

Job = dict[str, str]
"""The values of a line by their keys."""
Options = Mapping[str, str | None]
_USUAL = "jobid,uid,jobname,partition,nnodes,nodelist,state,end"
_FORMATS = {"brief": "jobid,uid,state", "long": _USUAL.replace("end", "start,end,timelimit")}
_KEYS = {
    "JobID": "JobId", "JobIDRaw": "JobId", "JobName": "Name", "State": "JobState", "Partition": "Partition",
    "Timelimit": "TimeLimit", "Start": "StartTime", "End": "EndTime", "Submit": "SubmitTime",
    "NodeList": "NodeList", "NNodes": "NodeCnt", "AllocCPUS": "ProcCnt", "NCPUS": "ProcCnt", "WorkDir": "WorkDir",
    "Reservation": "ReservationName", "ReqTRES": "Tres", "Account": "Account", "QOS": "QOS", "WCKey": "WcKey",
    "Cluster": "Cluster", "ExitCode": "ExitCode", "DerivedExitCode": "DerivedExitCode", "User": "user", "UID": "uid",
    "Group": "group", "GID": "gid", "Eligible": "EligibleTime", "Elapsed": "elapsed",
}  # fmt: skip
"""By the title of their column; those in lower case are made of others."""
_BEGINNING = re.compile(
    r"JobId=(?P<JobId>\d+) UserId=(?P<user>.*?)\((?P<uid>\d+)\) GroupId=(?P<group>.*?)\((?P<gid>\d+)\) "
    r"Name=(?P<Name>.*) (?=JobState=\w+ Partition=)"
)
"""Up to the end of the name, which may look like anything."""
_PAIR = re.compile(r"(\w+)=(.*?)(?= [A-Z]\w+=| *$)")
_SAME: dict[str, tuple[str, Callable[[str], object]]] = {
    "user": ("uid", uid_of), "group": ("gid", gid_of), "name": ("Name", str), "partition": ("Partition", str),
    "accounts": ("Account", lowered), "qos": ("QOS", lowered), "wckeys": ("WcKey", str),
    "state": ("JobState", lambda word: states.job_state(state_named(word))),
}  # fmt: skip
"""Options that list values of a key."""
_OTHERS = {
    "completion", "file", "jobs", "nodelist", "starttime", "endtime", "format", "delimiter", "allusers", "allocations",
    "duplicates", "local", *_FORMATS, *(each.dest for each in table.LAYOUTS),
}  # fmt: skip


def show(options: Options, config: Config) -> None:
    """Print those that are meant, of all users unless some are named. Raises ValueError, OSError."""
    if odd := next((name for name in options if name not in _SAME and name not in _OTHERS), None):
        raise ValueError(f"--{odd.replace('_', '-')} cannot be used with --completion")
    if not options.get("file") and not (config.job_comp_type or "").endswith("filetxt"):
        raise ValueError("--completion requires JobCompType=jobcomp/filetxt or --file")
    wanted = ",".join(filter(None, [options.get("format"), *(_FORMATS[each] for each in _FORMATS if each in options)]))
    known = (each._replace(value=_value(_KEYS[each.title])) for each in COLUMNS if each.title in _KEYS)
    columns, tests = table.chosen(wanted or _USUAL, known), [*_tests(options)]
    with Path(options.get("file") or config.job_comp_loc).open(errors="surrogateescape") as lines:
        table.show(columns, (job for job in _jobs(lines) if all(test(job) for test in tests)), options)


def _value(key: str) -> Callable[[Job], object]:
    if key == "elapsed":
        return lambda job: full_span(max(0, (end := _at(job, "EndTime")) - (_at(job, "StartTime") or end)))
    return lambda job: job.get(key)


def _at(job: Job, key: str) -> int:
    return moment(text) if (text := job.get(key, ""))[:1].isdecimal() else 0


def _jobs(lines: Iterator[str]) -> Iterator[Job]:
    for number, line in enumerate(lines, 1):
        if found := _BEGINNING.match(line):
            rest = line[found.end() :].rstrip("\n")
            sure = rest.partition(" WorkDir=")[0]  # a path may look like any of these keys
            yield dict(_PAIR.findall(rest) + _PAIR.findall(sure)) | found.groupdict()
        elif line.strip():
            print(f"sacct: error: line {number} of the job completion file is not a job record", file=sys.stderr)


def _tests(options: Options) -> Iterator[Callable[[Job], bool]]:
    for name, (key, read) in _SAME.items():
        if values := {str(read(each)) for each in parts(options.get(name))}:
            yield _is_among(key, values)
    if named := [selected(each) for each in parts(options.get("jobs"))]:
        ids = {(str(each.step_id.job_id), str(each.array_task_id)) for each in named}
        yield lambda job: not ids.isdisjoint(_names(job))
    if nodes := set(expand(options.get("nodelist"))):
        yield lambda job: not nodes.isdisjoint(expand(job.get("NodeList")))
    if start_s := moment(options.get("starttime")):
        yield lambda job: _at(job, "EndTime") >= start_s
    if end_s := moment(options.get("endtime")):
        yield lambda job: (_at(job, "StartTime") or _at(job, "EndTime")) <= end_s


def _is_among(key: str, values: set[str]) -> Callable[[Job], bool]:
    return lambda job: job.get(key) in values


def _names(job: Job) -> list[tuple[str, str]]:
    """Its own id, that of its array, and that with its task."""
    array, whole = job.get("ArrayJobId", ""), str(NO_VAL)
    return [(job["JobId"], whole), (array, whole), (array, job.get("ArrayTaskId", ""))]

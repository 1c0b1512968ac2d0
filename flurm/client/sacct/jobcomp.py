"""`sacct --completion`: shows the jobs in the jobcomp/filetxt file, which needs no accounting database.

Slurm's sacct ignores most filters in this mode. Here, every filter is either applied or rejected.
"""

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from flurm.client.accounting import table
from flurm.client.accounting.connection import parse_gid, parse_past_time, parse_uid, split_commas
from flurm.client.sacct.fields import COLUMNS, parse_job_state
from flurm.client.steps.step_ids import parse_selected_step
from flurm.config.records import Config
from flurm.core.records.name_case import ascii_lower
from flurm.slurm import state_names
from flurm.slurm.times import format_full_duration
from protocol.constants import NO_VAL
from protocol.hostlist import expand

JobRecord = dict[str, str]
"""The values of one line of the file, by key."""
Options = Mapping[str, str | None]
_DEFAULT_FORMAT = "jobid,uid,jobname,partition,nnodes,nodelist,state,end"
_FORMATS = {"brief": "jobid,uid,state", "long": _DEFAULT_FORMAT.replace("end", "start,end,timelimit")}
_KEY_BY_COLUMN = {
    "JobID": "JobId", "JobIDRaw": "JobId", "JobName": "Name", "State": "JobState", "Partition": "Partition",
    "Timelimit": "TimeLimit", "Start": "StartTime", "End": "EndTime", "Submit": "SubmitTime",
    "NodeList": "NodeList", "NNodes": "NodeCnt", "AllocCPUS": "ProcCnt", "NCPUS": "ProcCnt", "WorkDir": "WorkDir",
    "Reservation": "ReservationName", "ReqTRES": "Tres", "Account": "Account", "QOS": "QOS", "WCKey": "WcKey",
    "Cluster": "Cluster", "ExitCode": "ExitCode", "DerivedExitCode": "DerivedExitCode", "User": "user", "UID": "uid",
    "Group": "group", "GID": "gid", "Eligible": "EligibleTime", "Elapsed": "elapsed",
}  # fmt: skip
"""Record keys by column title. Lowercase keys are derived from other fields."""
_LINE_PREFIX = re.compile(
    r"JobId=(?P<JobId>\d+) UserId=(?P<user>.*?)\((?P<uid>\d+)\) GroupId=(?P<group>.*?)\((?P<gid>\d+)\) "
    r"Name=(?P<Name>.*) (?=JobState=\w+ Partition=)"
)
"""Matches a line up to the end of the job name, which may contain anything."""
_PAIR = re.compile(r"(\w+)=(.*?)(?= [A-Z]\w+=| *$)")
_LIST_FILTERS: dict[str, tuple[str, Callable[[str], object]]] = {
    "user": ("uid", parse_uid), "group": ("gid", parse_gid), "name": ("Name", str), "partition": ("Partition", str),
    "accounts": ("Account", ascii_lower), "qos": ("QOS", ascii_lower), "wckeys": ("WcKey", str),
    "state": ("JobState", lambda word: state_names.format_job_state(parse_job_state(word))),
}  # fmt: skip
"""Options that list the allowed values of a key, each with that key and a parser."""
_OTHER_OPTIONS = {
    "completion", "file", "jobs", "nodelist", "starttime", "endtime", "format", "delimiter", "allusers", "allocations",
    "duplicates", "local", *_FORMATS, *(option.dest for option in table.LAYOUT_OPTIONS),
}  # fmt: skip


def print_completed_jobs(options: Options, config: Config) -> None:
    """Print the matching jobs from the jobcomp/filetxt file, for `sacct --completion`.

    All users' jobs are shown unless some users are named. Raises ValueError or OSError.
    """
    if unsupported := next(
        (name for name in options if name not in _LIST_FILTERS and name not in _OTHER_OPTIONS), None
    ):
        raise ValueError(f"--{unsupported.replace('_', '-')} cannot be used with --completion")
    if not options.get("file") and not (config.job_comp_type or "").endswith("filetxt"):
        raise ValueError("--completion requires JobCompType=jobcomp/filetxt or --file")
    format_spec = ",".join(
        filter(None, [options.get("format"), *(_FORMATS[item] for item in _FORMATS if item in options)])
    )
    available = (
        item._replace(value=_column_getter(_KEY_BY_COLUMN[item.title]))
        for item in COLUMNS
        if item.title in _KEY_BY_COLUMN
    )
    columns, filters = table.select_columns(format_spec or _DEFAULT_FORMAT, available), [*_build_filters(options)]
    with Path(options.get("file") or config.job_comp_loc).open(errors="surrogateescape") as lines:
        table.print_table(
            columns, (job for job in _parse_records(lines) if all(matches(job) for matches in filters)), options
        )


def _column_getter(key: str) -> Callable[[JobRecord], object]:
    """Return a function that reads, or for `elapsed` computes, a column of a job record."""
    if key == "elapsed":
        return lambda job: format_full_duration(
            max(0, (end := _timestamp(job, "EndTime")) - (_timestamp(job, "StartTime") or end))
        )
    return lambda job: job.get(key)


def _timestamp(job: JobRecord, key: str) -> int:
    """Return a time field as Unix seconds, or 0 if it is missing or unknown."""
    return parse_past_time(text) if (text := job.get(key, ""))[:1].isdecimal() else 0


def _parse_records(lines: Iterator[str]) -> Iterator[JobRecord]:
    """Yield a record for each line of the completion file, reporting malformed lines on stderr."""
    for number, line in enumerate(lines, 1):
        if match := _LINE_PREFIX.match(line):
            rest = line[match.end() :].rstrip("\n")
            before_work_dir = rest.partition(" WorkDir=")[0]  # a path may contain text that looks like a key
            yield dict(_PAIR.findall(rest) + _PAIR.findall(before_work_dir)) | match.groupdict()
        elif line.strip():
            print(f"sacct: error: line {number} of the job completion file is not a job record", file=sys.stderr)


def _build_filters(options: Options) -> Iterator[Callable[[JobRecord], bool]]:
    """Yield a predicate on job records for each filter option given."""
    for name, (key, parse) in _LIST_FILTERS.items():
        if values := {str(parse(item)) for item in split_commas(options.get(name))}:
            yield _value_filter(key, values)
    if selectors := [parse_selected_step(item) for item in split_commas(options.get("jobs"))]:
        ids = {(str(item.step_id.job_id), str(item.array_task_id)) for item in selectors}
        yield lambda job: not ids.isdisjoint(_selector_keys(job))
    if nodes := set(expand(options.get("nodelist"))):
        yield lambda job: not nodes.isdisjoint(expand(job.get("NodeList")))
    if start_s := parse_past_time(options.get("starttime")):
        yield lambda job: _timestamp(job, "EndTime") >= start_s
    if end_s := parse_past_time(options.get("endtime")):
        yield lambda job: (_timestamp(job, "StartTime") or _timestamp(job, "EndTime")) <= end_s


def _value_filter(key: str, values: set[str]) -> Callable[[JobRecord], bool]:
    """Return a predicate that tests whether a record's `key` has one of `values`."""
    return lambda job: job.get(key) in values


def _selector_keys(job: JobRecord) -> list[tuple[str, str]]:
    """Return the `(job id, task id)` pairs that select this job: its own id, its array and its array task."""
    array, no_task = job.get("ArrayJobId", ""), str(NO_VAL)
    return [(job["JobId"], no_task), (array, no_task), (array, job.get("ArrayTaskId", ""))]

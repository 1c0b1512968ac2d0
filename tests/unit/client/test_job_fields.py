"""Completeness of the job field table: each wire field is shown or exempt, and each option has an effect."""

from collections import Counter
from collections.abc import Callable
from itertools import chain
from pathlib import Path

import pytest

from flurm.client.abbreviations import parse_keywords
from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.sbatch.options import OPTIONS
from flurm.client.sbatch.request import Script, build_job_description
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.show_job import format_job
from flurm.client.scontrol.update import empty_job_update, parse_job_update, parse_update
from flurm.rest.tables import v38
from protocol.messages import JobDescription, JobInfo

NOT_SHOWN = {
    # These are contained in other fields or duplicate them.
    "array_task_str",
    "billable_tres",
    "container__2",
    "exc_node_inx",
    "gres_total",
    "has_accrue_time",
    "has_fed_origin_str",
    "job_size_str",
    "node_inx",
    "req_node_inx",
    "show_flags",
    "user_name",
    # FLURM imitates the output of the 22.05 clients, which show none of these.
    "container_type",
    "exclusive",
    "extra",
    "failed_node",
    "mem_update_delay",
    "mem_update_margin",
    "ntasks_per_tres",
    "oom_kill_step",
    "oversubscribe",
    "priority_array",
    "priority_array_names",
    "priority_array_parts",
    "resv_ports",
    "selinux_context",
    "site_factor",
    "start_protocol_ver",
    "step_id",
    "submit_line",
}
SAMPLE_VALUES = (
    "3", "a", "user", "BEGIN", "now+1hour", "nomultithread", "cyclic", "rank", "closest", "enforce-binding", "task",
    "level", "yes", "1", "",
)  # fmt: skip
"""Every option and update key accepts at least one of these. The first is also used as a file name."""
BASE_OPTIONS = {"gpus": "4", "ntasks": "4", "sockets_per_node": "2"}
"""Options that some other options require."""
JOB_OPTIONS = [field.option for field in JOB_FIELDS if field.option]
UPDATES = {
    key: field.update
    for field in JOB_FIELDS
    if field.update
    for key in [word.full for word in parse_keywords(field.update.keys)]
}


def has_effect(build_request: Callable[[str], JobDescription], baseline: JobDescription) -> bool:
    """Return whether any sample value produces a request that differs from `baseline`."""
    for text in SAMPLE_VALUES:
        try:
            if build_request(text) != baseline:
                return True
        except CommandError:
            continue
    return False


def sbatch_request(**options: str) -> JobDescription:
    """Return the job description that sbatch sends, without its environment."""
    job = build_job_description(options, Script("#!/bin/sh\n", "job.sh", []), "sbatch", 0)
    job.environment = []
    return job


def update_request(key: str, text: str) -> JobDescription:
    """Return the job description that `scontrol update` sends for `key=text`."""
    return parse_job_update(Pair("JobId", "7"), [Pair(key, text)], 0).record


def test_every_job_field_is_shown_or_exempt():
    shown = {field.info_field.partition(".")[0] for field in JOB_FIELDS if field.squeue or field.show}
    shown |= {row.source for row in v38.JOB.rows}
    assert set(JobInfo.__struct_fields__) - shown == NOT_SHOWN


def test_every_option_changes_the_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.chdir(tmp_path)
    Path(SAMPLE_VALUES[0]).write_text("n1\n")
    ineffective = {
        option.dest
        for option in JOB_OPTIONS
        if not has_effect(
            lambda text, name=option.dest: sbatch_request(**BASE_OPTIONS | {name: text}), sbatch_request(**BASE_OPTIONS)
        )
    }
    assert ineffective == {"gpu_mem"}  # It excludes the --gpus of the base options.
    assert sbatch_request(gpu_mem="4") != sbatch_request()


def test_every_update_key_changes_the_request():
    unchanged = empty_job_update("7")
    ineffective = {key for key in UPDATES if not has_effect(lambda text, key=key: update_request(key, text), unchanged)}
    assert ineffective == {"UserId"}, "UserId only selects the jobs"


def test_field_option_and_key_names_are_unique():
    columns = [field.squeue for field in JOB_FIELDS if field.squeue]
    namespaces = (
        [column.letter for column in columns],
        chain.from_iterable(column.long_names() for column in columns),
        [key.lower() for key in UPDATES],
        [option.short for option in OPTIONS],
        chain.from_iterable(option.longs for option in OPTIONS),
        [option.env_var for option in OPTIONS],
    )
    assert [name for names in namespaces for name, count in Counter(names).items() if name and count > 1] == []


@pytest.mark.parametrize(
    ("line", "canonical"),
    [
        ("timelimit=4 jobid=7", "jobid=7 timelimit=4"),
        ("partition=long job=7", "jobid=7 partition=long"),
        ("timelimit 4 jobid 7", "jobid=7 timelimit=4"),
        ("state=drain reason=x nodename=n1", "nodename=n1 state=drain reason=x"),
        ("state=up partition=debug", "partitionname=debug state=up"),
    ],
)
def test_update_target_may_appear_in_any_position(line: str, canonical: str):
    assert parse_update(line.split(), 0).record == parse_update(canonical.split(), 0).record


def test_show_job_prints_container_last():
    job = JobInfo(job_id=7, job_state=0, container="/bundle")
    assert format_job(job, 0, one_line=True, details=False, threads={}).split()[-1] == "Container=/bundle"

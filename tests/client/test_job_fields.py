"""The table of job fields is whole: what the wire knows is shown or listed here, what can be typed has an effect."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import chain
from pathlib import Path

import pytest

from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.sbatch.options import OPTIONS
from flurm.client.sbatch.request import Script, describe
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.show_job import job_text
from flurm.client.scontrol.update import empty_job_change, job_change, understand
from flurm.client.shortened import words
from flurm.rest.tables import v38
from protocol.messages import JobDescription, JobInfo

NOT_SHOWN = {
    # parts of others, or the same in other words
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
    # 22.05's clients, whose texts ours print, show none of these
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
TYPED = (
    "3", "a", "user", "BEGIN", "now+1hour", "nomultithread", "cyclic", "rank", "closest", "enforce-binding", "task",
    "level", "yes", "1", "",
)  # fmt: skip
"""Of these at least one makes sense to every option and key; the first is also a file."""
BESIDE = {"gpus": "4", "ntasks": "4", "sockets_per_node": "2"}
"""What some options make no sense without."""
OF_JOBS = [field.option for field in JOB_FIELDS if field.option]
UPDATES = {
    key: field.update
    for field in JOB_FIELDS
    if field.update
    for key in [word.full for word in words(field.update.keys)]
}


def has_effect(ask: Callable[[str], JobDescription], unasked: JobDescription) -> bool:
    """Whether something that can be typed makes for another request."""
    for text in TYPED:
        try:
            if ask(text) != unasked:
                return True
        except CommandError:
            continue
    return False


def sent(**options: str) -> JobDescription:
    """What sbatch sends, but for the job's environment."""
    job = describe(options, Script("#!/bin/sh\n", "job.sh", []), "sbatch", 0)
    job.environment = []
    return job


def changed(key: str, text: str) -> JobDescription:
    """What scontrol sends."""
    return job_change(Pair("JobId", "7"), [Pair(key, text)], 0).record


def test_every_field_of_a_job_is_shown_or_known_not_to_be():
    shown = {field.info.partition(".")[0] for field in JOB_FIELDS if field.squeue or field.show}
    shown |= {row.source for row in v38.JOB.rows}
    assert set(JobInfo.__struct_fields__) - shown == NOT_SHOWN


def test_an_option_reaches_the_controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.chdir(tmp_path)
    Path(TYPED[0]).write_text("n1\n")
    silent = {
        option.dest
        for option in OF_JOBS
        if not has_effect(lambda text, name=option.dest: sent(**BESIDE | {name: text}), sent(**BESIDE))
    }
    assert silent == set()


def test_a_key_of_an_update_changes_the_job():
    unchanged = empty_job_change("7")
    silent = {key for key in UPDATES if not has_effect(lambda text, key=key: changed(key, text), unchanged)}
    assert silent == {"UserId"}, "says whose jobs are meant"


def test_no_name_stands_for_two_things():
    columns = [field.squeue for field in JOB_FIELDS if field.squeue]
    kinds = (
        [column.letter for column in columns],
        chain.from_iterable(column.all_words() for column in columns),
        [key.lower() for key in UPDATES],
        [option.short for option in OPTIONS],
        chain.from_iterable(option.longs for option in OPTIONS),
        [option.variable for option in OPTIONS],
    )
    assert [name for names in kinds for name, times in Counter(names).items() if name and times > 1] == []


@pytest.mark.parametrize(
    ("typed", "as_if"),
    [
        ("timelimit=4 jobid=7", "jobid=7 timelimit=4"),
        ("partition=long job=7", "jobid=7 partition=long"),
        ("timelimit 4 jobid 7", "jobid=7 timelimit=4"),
        ("state=drain reason=x nodename=n1", "nodename=n1 state=drain reason=x"),
        ("state=up partition=debug", "partitionname=debug state=up"),
    ],
)
def test_the_word_that_names_what_an_update_changes_may_stand_anywhere(typed: str, as_if: str):
    assert understand(typed.split(), 0).record == understand(as_if.split(), 0).record


def test_a_job_in_a_container_shows_it_last():
    job = JobInfo(job_id=7, job_state=0, container="/bundle")
    assert job_text(job, 0, one_line=True, details=False, threads={}).split()[-1] == "Container=/bundle"

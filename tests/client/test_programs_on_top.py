"""What programs that call FLURM's own commands count on."""

from __future__ import annotations

import os
import sys
from types import SimpleNamespace

import pytest

from flurm.cli import main as cli
from flurm.client.accounting import table
from flurm.client.sacct import command as sacct
from flurm.client.sacct.fields import COLUMNS, NEWER, job_name
from flurm.rest import versions
from flurm.rest.scene import Scene
from flurm.rest.tables.history import PAST_JOB
from protocol.constants import NO_VAL
from protocol.messages import DbJob, DbStep, StepId


@pytest.mark.parametrize(
    ("command", "status", "with_plugins", "at_once"),
    [("sbatch", 0, False, True), ("sbatch", 1, False, False), ("sbatch", 0, True, False), ("srun", 0, False, False)],
)
def test_sbatch_has_ended_before_its_job_begins(monkeypatch, command, status, with_plugins, at_once):
    ends: list[int] = []
    monkeypatch.setattr(os, "_exit", ends.append)
    monkeypatch.setattr(sys, "argv", ["flurm", command])
    monkeypatch.setattr(cli, "_dispatch", lambda _: status)
    for of_the_process in ("speak_utf8", "spare_the_collector"):
        monkeypatch.setattr(cli, of_the_process, lambda: None)
    monkeypatch.setitem(sys.modules, "flurm.client.spank", SimpleNamespace())
    if not with_plugins:
        del sys.modules["flurm.client.spank"]
    assert cli.main([command]) == status and not ends
    assert cli.main() == status
    assert ends == ([0] if at_once else [])


def test_of_the_jobs_of_one_second_sacct_lists_arrays_last():
    jobs = [
        DbJob(jobid=number, submit=submit, array_job_id=array, array_task_id=task)
        for number, submit, array, task in (
            (6, 9, 0, NO_VAL),
            (5, 8, 0, NO_VAL),
            (4, 8, 0, NO_VAL),
            (2, 8, 2, 1),
            (3, 8, 2, 0),
        )
    ]
    assert [job_name(job) for job in sorted(jobs, key=sacct.place_in_list)] == ["4", "5", "2_0", "2_1", "6"]


def test_sacct_has_newer_columns_by_name_and_keeps_all_and_short_names_as_they_were():
    job = DbJob(jobid=7, eligible=10, start=70, req_cpus=2, restart_cnt=1, std_out="o.%j", licenses="solver:1")
    columns = table.chosen("planned,PlannedCPURAW,restarts,stdout,licenses,st,p", COLUMNS, NEWER)
    line = SimpleNamespace(job=job, it=job, step=None)
    assert [str(each.value(line)) for each in columns[:5]] == ["00:01:00", "120", "1", "o.%j", "solver:1"]
    assert [each.title for each in columns[5:]] == ["Start", "Partition"]
    assert table.chosen("all", COLUMNS, NEWER) == COLUMNS


def test_sacct_gives_a_job_the_cpu_time_of_its_steps_in_documents_too():
    used = {"user_cpu_sec": 1, "user_cpu_usec": 600_000, "sys_cpu_usec": 7, "tot_cpu_sec": 1, "tot_cpu_usec": 600_007}
    steps = [DbStep(step_id=StepId(0, 7, number, NO_VAL), nodes="n1", **used) for number in range(2)]
    keeper = SimpleNamespace(cluster="c", items=lambda *_: [DbJob(jobid=7, steps=steps)])
    (job,) = sacct._jobs({"jobs": "7"}, keeper)
    times = PAST_JOB.write(job, Scene(versions.NEWEST, lambda *_: []))["time"]
    found = [tuple(times[kind].values()) for kind in ("user", "system", "total")]
    assert found == [(3, 200_000), (0, 14), (3, 200_014)]


@pytest.mark.parametrize(("given", "line"), [({}, "a|b"), ({"delimiter": "^|^"}, "a^|^b"), ({"delimiter": ""}, "ab")])
def test_columns_are_joined_by_the_delimiter_even_by_an_empty_one(capsys, given, line):
    columns = [each._replace(title=title) for each, title in zip(COLUMNS, "ab", strict=False)]
    table.show(columns, [], {"parsable2": None, **given})
    assert capsys.readouterr().out == f"{line}\n"

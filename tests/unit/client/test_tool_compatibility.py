"""Behaviour that third-party tools calling FLURM's commands rely on."""

import os
import sys
from types import SimpleNamespace

import pytest

from flurm.cli import main as cli
from flurm.client.accounting import table
from flurm.client.sacct import command as sacct
from flurm.client.sacct.fields import COLUMNS, NEWER_COLUMNS, format_job_id
from flurm.rest import versions
from flurm.rest.request_context import RequestContext
from flurm.rest.tables.history import ACCOUNTING_JOB
from protocol.constants import NO_VAL
from protocol.messages import DbJob, DbStep, StepId


@pytest.mark.parametrize(
    ("command", "status", "with_plugins", "exits_immediately"),
    [
        ("sbatch", 0, False, True),
        ("sbatch", 1, False, False),
        ("sbatch", 0, True, False),
        ("srun", 0, False, True),
        ("srun", 0, True, False),
        ("salloc", 0, False, False),
        ("squeue", 0, False, True),
    ],
)
def test_successful_sbatch_without_plugins_exits_immediately(
    monkeypatch, command, status, with_plugins, exits_immediately
):
    exit_codes: list[int] = []
    monkeypatch.setattr(os, "_exit", exit_codes.append)
    monkeypatch.setattr(sys, "argv", ["flurm", command])
    monkeypatch.setattr(cli, "dispatch", lambda _: status)
    for setup_function in ("util.utf8.ensure_utf8_mode", "util.gc_tuning.tune_gc", "client.startup.prepare_command"):
        monkeypatch.setattr(f"flurm.{setup_function}", lambda *_: None)
    monkeypatch.setitem(sys.modules, "flurm.client.spank", SimpleNamespace())
    if not with_plugins:
        del sys.modules["flurm.client.spank"]
    assert cli.main([command]) == status and not exit_codes
    assert cli.main() == status
    assert exit_codes == ([0] if exits_immediately else [])


def test_sacct_lists_arrays_last_among_jobs_submitted_in_same_second():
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
    assert [format_job_id(job) for job in sorted(jobs, key=sacct.job_sort_key)] == ["4", "5", "2_0", "2_1", "6"]


def test_newer_sacct_columns_do_not_change_all_or_abbreviations():
    job = DbJob(jobid=7, eligible=10, start=70, req_cpus=2, restart_cnt=1, std_out="o.%j", licenses="solver:1")
    columns = table.select_columns("planned,PlannedCPURAW,restarts,stdout,licenses,st,p", COLUMNS, NEWER_COLUMNS)
    line = SimpleNamespace(job=job, record=job, step=None)
    assert [str(column.value(line)) for column in columns[:5]] == ["00:01:00", "120", "1", "o.%j", "solver:1"]
    assert [column.title for column in columns[5:]] == ["Start", "Partition"]
    assert table.select_columns("all", COLUMNS, NEWER_COLUMNS) == COLUMNS


def test_sacct_json_sums_step_cpu_time_into_job():
    usage = {"user_cpu_sec": 1, "user_cpu_usec": 600_000, "sys_cpu_usec": 7, "tot_cpu_sec": 1, "tot_cpu_usec": 600_007}
    steps = [DbStep(step_id=StepId(0, 7, number, NO_VAL), nodes="n1", **usage) for number in range(2)]
    accounting = SimpleNamespace(cluster="c", fetch_items=lambda *_: [DbJob(jobid=7, steps=steps)])
    (job,) = sacct._fetch_jobs({"jobs": "7"}, accounting)
    times = ACCOUNTING_JOB.write(job, RequestContext(versions.NEWEST, lambda *_: []))["time"]
    cpu_times = [tuple(times[kind].values()) for kind in ("user", "system", "total")]
    assert cpu_times == [(3, 200_000), (0, 14), (3, 200_014)]


@pytest.mark.parametrize(("options", "line"), [({}, "a|b"), ({"delimiter": "^|^"}, "a^|^b"), ({"delimiter": ""}, "ab")])
def test_columns_are_joined_by_delimiter_even_if_empty(capsys, options, line):
    columns = [column._replace(title=title) for column, title in zip(COLUMNS, "ab", strict=False)]
    table.print_table(columns, [], {"parsable2": None, **options})
    assert capsys.readouterr().out == f"{line}\n"

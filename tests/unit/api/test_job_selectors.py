"""Tests of `flurm why`, `logs` and `wait` with job IDs in squeue's format, and with purged jobs."""

import contextlib

import click
import pytest
from click.testing import CliRunner

import flurm
from flurm.api.job_description import build_job_description
from flurm.cli import job_commands
from flurm.cli.jobs import logs, run, show, wait, why
from flurm.client import job_monitor, purged_jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.output.spans import Span
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobReason, JobState
from protocol.errno import Errno


def job_record(job_id, state, task=NO_VAL, **fields):
    host = "n1" if job_id in (14, 20, 30, 31) else None  # The jobs whose output is read.
    return wire.JobInfo(job_id=job_id, job_state=state, array_task_id=task, batch_flag=1, batch_host=host, **fields)


LIVE_JOBS = {
    12: [
        job_record(12, JobState.PENDING, array_job_id=12, array_task_str="6-9", state_reason=JobReason(1)),
        job_record(14, JobState.FAILED, 4, array_job_id=12, exit_code=3 << 8),
        job_record(0, JobState.CANCELLED, 5, array_job_id=12),
    ],
    20: [job_record(20 + part, JobState.COMPLETE, het_job_id=20, het_job_offset=part) for part in (0, 1)],
    30: [job_record(30, JobState.FAILED, 2, array_job_id=30), job_record(31, JobState.RUNNING, 1, array_job_id=30)],
}
PURGED_JOBS = {12: [job_record(13, JobState.COMPLETE, 3, array_job_id=12)]}


def failing_with(code):
    """Return a function that always raises the given Slurm error."""

    def refuse(*_, **__):
        raise RpcError(code)

    return refuse


@pytest.fixture
def controller(monkeypatch):
    """Return a stubbed controller client that knows LIVE_JOBS and has PURGED_JOBS in its history."""
    controller = ControllerClient([], NoneSigner(0, 0, "here"))
    monkeypatch.setattr(job_commands, "connect", lambda _: contextlib.nullcontext(controller))
    monkeypatch.setattr(job_monitor, "_fetch_from_controller", lambda job_id, _: LIVE_JOBS.get(job_id, []))
    monkeypatch.setattr(purged_jobs, "_query_accounting", lambda job_id, _: PURGED_JOBS.get(job_id, []))
    monkeypatch.setattr(Span, "read_new", lambda span, *_: [b"%d\n" % span.file.part.job.job_id])
    monkeypatch.setattr(
        controller, "fetch", lambda _, __, job: wire.WillRunResponse(job_submit_user_msg=f"of {job.job_id}")
    )
    return controller


def run_command(module, *args):
    """Run a CLI module's command and return its output lines."""
    return CliRunner().invoke(module.command, args, catch_exceptions=False).output.splitlines()


@pytest.mark.parametrize(
    ("name", "lines"),
    [
        ("12_[3-5]", ["12_3 COMPLETED 0", "12_4 FAILED 3", "12_5 CANCELLED 1"]),
        ("12_[3,5%2]", ["12_3 COMPLETED 0", "12_5 CANCELLED 1"]),
        ("20+1", ["20+1 COMPLETED 0"]),
    ],
)
def test_wait_covers_exactly_the_selected_jobs(controller, name, lines):
    assert run_command(wait, name) == lines


@pytest.mark.parametrize("name", ["12_[70-77]", "12+0", "20+2", "20_[0-1]", "12_[1,3,..."])
def test_selector_matching_no_job_is_rejected(controller, name):
    with pytest.raises(RpcError):
        job_monitor.fetch_with_history(name, controller)


def test_logs_shows_first_component_and_each_task_in_range(controller):
    assert run_command(logs, "20+0") == ["20"]
    assert run_command(logs, "12_[4,7-8]") == [
        "flurm: job 12_4:",
        "14",
        "flurm: job 12_[7-8] is pending: behind other jobs",
    ]


def test_suggested_task_belongs_to_the_array(controller):
    with pytest.raises(CommandError, match="such as 12_4"):
        job_monitor.show_output("12", controller, print, follow=False)


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("12_[7-8]", "of 12"),
        ("12_5", "Job 12_5 has ended as CANCELLED."),
        ("20+1", "of 21"),
        ("30_[1-2]", "of 31"),
    ],
)
def test_why_queries_record_of_selected_job(controller, name, line):
    assert run_command(why, name) == [line]


def test_controller_loss_between_queries_is_not_reported_as_unknown_job(controller, monkeypatch):
    def fail_to_connect(*_):
        raise CommandError("Connection refused")

    monkeypatch.setattr(purged_jobs, "_query_accounting", fail_to_connect)
    monkeypatch.setattr(controller, "request", failing_with(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR))
    with pytest.raises(flurm.Unreachable):
        flurm.Job(controller, 7).info()
    with pytest.raises(flurm.Unreachable):
        build_job_description("true", {}, {}, controller, after=7)


def test_dependency_on_unknown_job_logs_warning(controller, caplog):
    build_job_description("true", {}, {}, controller, after=["12_3", "12_77"])
    assert [entry.getMessage().split()[3] for entry in caplog.records] == ["12_77"]


def test_logs_of_an_array_include_purged_tasks(controller):
    lines = run_command(logs, "12")
    assert [line for line in lines if line.endswith(":")] == [f"flurm: job 12_{task}:" for task in (3, 4, 5)]
    assert "14" in lines and lines[-1] == "flurm: job 12_[6-9] is pending: behind other jobs"


def test_why_summarises_a_running_array_with_its_purged_tasks(controller):
    assert run_command(why, "12") == [
        "Array 12 has 7 tasks: 4 pending, 1 completed, 1 failed, 1 cancelled.",
        "  1 failed: exited with code 3 (task 4)",
        "  4 pending: behind other jobs (tasks 6-9)",
        "of 12",
    ]


def test_why_summarises_all_tasks_of_finished_array(controller):
    assert run_command(why, "12_[3-5]") == [
        "Array 12_[3-5] has 3 tasks: 1 completed, 1 failed, 1 cancelled.",
        "  1 failed: exited with code 3 (task 4)",
    ]


@pytest.mark.parametrize(
    ("name", "line"),
    [("12_7", "Job 12_7 is pending: behind other jobs."), ("30_[1-2]", "Job 30_1 is not pending: it is RUNNING.")],
)
def test_why_falls_back_to_reason_or_state_with_slurmctld(controller, monkeypatch, name, line):
    def fetch_like_slurmctld(_, __, job):
        return wire.WillRunResponse() if job.job_id == 12 else failing_with(Errno.ESLURM_DISABLED)()

    monkeypatch.setattr(controller, "fetch", fetch_like_slurmctld)
    assert run_command(why, name) == [line]


def test_why_continues_after_unknown_or_inaccessible_job(controller, monkeypatch):
    monkeypatch.setattr(controller, "fetch", failing_with(Errno.ESLURM_ACCESS_DENIED))
    result = CliRunner().invoke(why.command, ["99", "12_7", "12_5"], catch_exceptions=False)
    unknown, foreign, cancelled = result.output.splitlines()
    assert (
        "99" in unknown
        and "12_7 belongs to another user" in foreign
        and "CANCELLED" in cancelled
        and result.exit_code == 1
    )


def test_missing_task_output_does_not_hide_later_tasks(controller, monkeypatch, capsys):
    def fake_read_output(span, *_):
        if span.file.part.job.task_id == 1:
            raise CommandError("gone")
        return [b"there"]

    monkeypatch.setattr(Span, "read_new", fake_read_output)
    monkeypatch.setattr("flurm.client.read_ahead.ReadAhead.fetch", lambda *_: None)
    with pytest.raises(CommandError, match=r"30_\[1\]"):
        job_monitor.show_outputs("30_[1-2]", controller, print, follow=False)
    assert "gone\njob 30_2:\nthere" in capsys.readouterr().out


def test_logs_reports_job_cancelled_while_pending(controller):
    assert run_command(logs, "12_5")[-1] == "flurm: job 12_5 was cancelled while pending"


@pytest.mark.parametrize(("option", "example"), [("--time=2x", "2:00:00"), ("--mem=1.5", "1500M or 1.5G")])
def test_invalid_time_or_size_error_gives_example(controller, option, example):
    with (
        pytest.raises(click.ClickException, match=example),
        click.Context(run.command),
        job_commands.as_click_errors(),
    ):
        job_commands.build_job_description([option, "true"], controller, allow_array=False)


def test_why_lists_requeued_task_in_task_order(controller, monkeypatch):
    monkeypatch.setitem(LIVE_JOBS, 12, [*LIVE_JOBS[12], job_record(15, JobState.PENDING, 1, array_job_id=12)])
    assert run_command(why, "12")[-2:] == ["of 15", "of 12"]


def test_show_accepts_task_range_in_squeue_format(controller):
    task_fields = [line.split()[2] for line in run_command(show, "12_[4-8%2]") if line.startswith("JobId")]
    assert task_fields == ["ArrayTaskId=4", "ArrayTaskId=6-8"]

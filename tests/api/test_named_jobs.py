"""`flurm why`, `logs` and `wait` with a job as squeue prints it, and with one that only the history can know."""

import contextlib

import click
import pytest
from click.testing import CliRunner

import flurm
from flurm.api.options import described
from flurm.cli import everyday, logs, run, show, wait, why
from flurm.client import following, remembered, written
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobReason, JobState
from protocol.errno import Errno


def record(job_id, state, task=NO_VAL, **more):
    return wire.JobInfo(job_id=job_id, job_state=state, array_task_id=task, batch_flag=1, **more)


SHOWN = {
    12: [
        record(12, JobState.PENDING, array_job_id=12, array_task_str="6-9", state_reason=JobReason(1)),
        record(14, JobState.FAILED, 4, array_job_id=12, exit_code=3 << 8),
        record(0, JobState.CANCELLED, 5, array_job_id=12),
    ],
    20: [record(20 + part, JobState.COMPLETE, het_job_id=20, het_job_offset=part) for part in (0, 1)],
    30: [record(30, JobState.FAILED, 2, array_job_id=30), record(31, JobState.RUNNING, 1, array_job_id=30)],
}
FORGOTTEN = {12: [record(13, JobState.COMPLETE, 3, array_job_id=12)]}


def refusing(number):
    def refuse(*_, **__):
        raise Refused(number)

    return refuse


@pytest.fixture
def controller(monkeypatch):
    controller = Controller([], NoneSigner(0, 0, "here"))
    monkeypatch.setattr(everyday, "cluster", lambda _: contextlib.nullcontext(controller))
    monkeypatch.setattr(following, "_shown", lambda job_id, _: SHOWN.get(job_id, []))
    monkeypatch.setattr(remembered, "_asked", lambda job_id, _: FORGOTTEN.get(job_id, []))
    monkeypatch.setattr(
        written.Output, "news", lambda _, job, stream, must: [b"%d\n" % job.job_id] * (stream == "stdout")
    )
    monkeypatch.setattr(
        controller, "fetch", lambda _, __, job: wire.WillRunResponse(job_submit_user_msg=f"of {job.job_id}")
    )
    return controller


def said(module, *words):
    return CliRunner().invoke(module.command, words, catch_exceptions=False).output.splitlines()


@pytest.mark.parametrize(
    ("name", "lines"),
    [
        ("12_[3-5]", ["12_3 COMPLETED 0", "12_4 FAILED 3", "12_5 CANCELLED 1"]),
        ("12_[3,5%2]", ["12_3 COMPLETED 0", "12_5 CANCELLED 1"]),
        ("20+1", ["20+1 COMPLETED 0"]),
    ],
)
def test_those_are_waited_for_that_are_named(controller, name, lines):
    assert said(wait, name) == lines


@pytest.mark.parametrize("name", ["12_[70-77]", "12+0", "20+2", "20_[0-1]", "12_[1,3,..."])
def test_a_name_that_means_no_job_is_refused(controller, name):
    with pytest.raises(Refused):
        following.known_of(name, controller)


def test_output_is_shown_of_the_first_part_and_of_each_task_of_a_range(controller):
    assert said(logs, "20+0") == ["20"]
    assert said(logs, "12_[4,7-8]") == ["flurm: job 12_4:", "14", "flurm: job 12_[7-8] is pending: Priority"]


def test_the_task_that_is_proposed_is_one_of_the_array(controller):
    with pytest.raises(CommandError, match="such as 12_4"):
        said(logs, "12")


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("12_[7-8]", "of 12"),
        ("12_5", "Job 12_5 is not pending: it is CANCELLED."),
        ("20+1", "of 21"),
        ("30", "of 31"),
    ],
)
def test_why_asks_about_the_record_that_is_meant_where_there_is_one(controller, name, line):
    assert said(why, name) == [line]


def test_a_job_is_not_unknown_because_the_controllers_have_gone_between_two_questions(controller, monkeypatch):
    def gone(*_):
        raise CommandError("Connection refused")

    monkeypatch.setattr(remembered, "_asked", gone)
    monkeypatch.setattr(controller, "ask", refusing(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR))
    with pytest.raises(flurm.Unreachable):
        flurm.Job(controller, 7).info()
    with pytest.raises(flurm.Unreachable):
        described("true", {}, {}, controller, after=7)


def test_that_nothing_waits_for_an_unknown_job_is_told(controller, caplog):
    described("true", {}, {}, controller, after=["12_3", "12_77"])
    assert [each.getMessage().split()[3] for each in caplog.records] == ["12_77"]


def test_an_array_that_is_over_is_not_told_by_one_of_its_tasks(controller):
    assert said(why, "12_[3-5]") == [
        "Job 12_[3-5] is not pending: all of its array tasks have ended (1 CANCELLED, 1 COMPLETED, 1 FAILED)."
    ]


@pytest.mark.parametrize(
    ("name", "line"), [("12_7", "Job 12_7 is pending: Priority."), ("30", "Job 30_1 is not pending: it is RUNNING.")]
)
def test_why_tells_reason_or_state_where_slurmctld_has_no_words(controller, monkeypatch, name, line):
    def as_slurmctld(_, __, job):
        return wire.WillRunResponse() if job.job_id == 12 else refusing(Errno.ESLURM_DISABLED)()

    monkeypatch.setattr(controller, "fetch", as_slurmctld)
    assert said(why, name) == [line]


def test_why_goes_on_behind_a_job_that_it_cannot_tell_of(controller, monkeypatch):
    monkeypatch.setattr(controller, "fetch", refusing(Errno.ESLURM_ACCESS_DENIED))
    result = CliRunner().invoke(why.command, ["99", "12_7", "12_5"], catch_exceptions=False)
    unknown, foreign, own = result.output.splitlines()
    assert (
        "99" in unknown and "12_7 belongs to another user" in foreign and "CANCELLED" in own and result.exit_code == 1
    )


def test_a_task_whose_file_is_gone_does_not_hide_the_output_of_the_next(controller, monkeypatch, capsys):
    def news(_, job, stream, must):
        if job.array_task_id == 1:
            raise CommandError("gone")
        return [b"there"]

    monkeypatch.setattr(written.Output, "news", news)
    with pytest.raises(CommandError, match=r"30_\[1\]"):
        following.show_outputs("30_[1-2]", controller, print, follows=False)
    assert "gone\njob 30_2:\nthere" in capsys.readouterr().out


def test_logs_tells_of_a_job_that_was_cancelled_before_its_start(controller):
    assert said(logs, "12_5")[-1] == "flurm: job 12_5 was cancelled while pending"


@pytest.mark.parametrize(("option", "example"), [("--time=2x", "2:00:00"), ("--mem=1.5G", "1500M")])
def test_the_short_commands_tell_how_times_and_sizes_are_written(controller, option, example):
    with pytest.raises(click.ClickException, match=example), click.Context(run.command), everyday._in_own_words():
        everyday.described([option, "true"], controller, may_be_array=False)


def test_why_tells_of_a_requeued_task_in_its_place(controller, monkeypatch):
    monkeypatch.setitem(SHOWN, 12, [*SHOWN[12], record(15, JobState.PENDING, 1, array_job_id=12)])
    assert said(why, "12") == ["of 15", "of 12"]


def test_show_takes_tasks_as_the_queue_prints_them(controller):
    heads = [line.split()[2] for line in said(show, "12_[4-8%2]") if line.startswith("JobId")]
    assert heads == ["ArrayTaskId=4", "ArrayTaskId=6-8"]

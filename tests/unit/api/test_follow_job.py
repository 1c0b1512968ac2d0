"""Tests of how `flurm run`, `logs` and `wait` react to a sequence of controller responses."""

import errno
import os

import pytest
from msgspec.structs import replace

from flurm.api.records import job_infos
from flurm.client import job_monitor
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.history import query
from flurm.client.output import client_sources
from flurm.client.output.errors import OutputMissingError
from flurm.client.steps.node_client import NodeClient
from flurm.slurm.reason_phrases import describe_reason
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobReason, JobState, JobStateFlag
from protocol.errno import Errno
from protocol.job_copies import Holders

UNREACHABLE = RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
COMPLETED = wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.COMPLETE)
RUNNING = wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.RUNNING, batch_host="n1", array_task_id=NO_VAL)


def pending_job(reason):
    return wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.PENDING, state_reason=reason, array_task_id=NO_VAL)


@pytest.fixture
def scripted_controller(monkeypatch):
    """Return a factory for a controller client whose job queries return or raise the given values in order."""

    def make_controller(*responses):
        def next_response(*_):
            if isinstance(response := next(remaining), RpcError):
                raise response
            return response if isinstance(response, list) else [response]

        remaining = iter(responses)
        monkeypatch.setattr(job_monitor, "fetch_with_history", next_response)
        return ControllerClient([], NoneSigner(0, 0, "here"))

    monkeypatch.setattr(client_sources, "find_holders", lambda *_: Holders())
    monkeypatch.setattr(query, "fetch_runs", lambda *_: {})
    monkeypatch.setattr(job_monitor, "PENDING_NOTICE_DELAY_S", -1)
    monkeypatch.setattr(job_monitor, "INITIAL_POLL_DELAY_S", 0)
    return make_controller


def test_wait_reports_unreachable_controller_once_and_continues(scripted_controller):
    messages = []
    assert (
        list(
            job_monitor.wait_for_jobs(["7"], scripted_controller(UNREACHABLE, UNREACHABLE, COMPLETED), messages.append)
        ),
        len(messages),
    ) == ([COMPLETED], 1)


@pytest.mark.parametrize(
    ("tasks", "min_job_age", "expected_s"),
    [(5000, 300, 5), (40_000, 0, 30), (5000, 4, 2)],
    ids=["size", "cap", "purge"],
)
def test_wait_polls_a_large_array_less_often(scripted_controller, monkeypatch, tasks, min_job_age, expected_s):
    monkeypatch.setattr(job_monitor.time, "sleep", (delays := []).append)
    controller = scripted_controller([RUNNING] * tasks, COMPLETED)
    controller.config = replace(controller.config, min_job_age=min_job_age)
    assert list(job_monitor.wait_for_jobs(["7"], controller, print)) == [COMPLETED]
    assert delays == [pytest.approx(expected_s, abs=0.9)]


def test_logs_retries_unreachable_controller_only_when_following(scripted_controller):
    assert job_monitor.show_output("7", scripted_controller(UNREACHABLE, COMPLETED), print, follow=True) == COMPLETED
    with pytest.raises(RpcError):
        job_monitor.show_output("7", scripted_controller(UNREACHABLE, COMPLETED), print, follow=False)


def test_follow_outlasts_an_outage_of_the_gateways_after_the_job_has_ended(scripted_controller, monkeypatch, capsys):
    outage = RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR, "no gateway is available")
    responses, messages = iter([outage, *[wire.ForwardData(data=b"last line")] * 2]), []
    monkeypatch.setattr(NodeClient, "request", lambda *_: next(responses))
    ended = replace(RUNNING, job_state=JobState.COMPLETE)
    job_monitor.show_output("7", scripted_controller(ended, ended), messages.append, follow=True)
    assert (capsys.readouterr().out, messages) == ("last line", [])


def test_pending_reason_none_is_not_printed(scripted_controller):
    messages = []
    job_monitor.show_output(
        "7", scripted_controller(pending_job(0), pending_job(JobReason(1)), COMPLETED), messages.append, follow=True
    )
    job_monitor.show_output("7", scripted_controller(pending_job(0)), messages.append, follow=False)
    assert messages == ["job 7 is pending: behind other jobs", "job 7 is pending"]


def test_wait_warns_once_about_job_that_will_never_start(scripted_controller):
    messages, stuck = [], pending_job(JobReason.DEP_INVALID)
    list(
        job_monitor.wait_for_jobs(
            ["7"], scripted_controller(pending_job(JobReason(1)), stuck, stuck, COMPLETED), messages.append
        )
    )
    assert messages == ["job 7 will not start without intervention: its dependency can never be met"]


def test_run_warns_once_about_job_that_will_never_start(scripted_controller):
    messages, too_large = [], pending_job(JobReason.PART_CONFIG)
    job_monitor.show_output(
        "7",
        scripted_controller(pending_job(JobReason(1)), too_large, too_large, COMPLETED),
        messages.append,
        follow=True,
    )
    assert messages == [
        "job 7 is pending: behind other jobs",
        "job 7 will not start without intervention: its partition cannot run it",
    ]


def test_hold_reason_matches_squeue(scripted_controller):
    messages, held = [], replace(pending_job(JobReason.HELD_USER), state_desc="launch failed requeued held")
    list(job_monitor.wait_for_jobs(["7"], scripted_controller(held, COMPLETED), messages.append))
    assert messages == ["job 7 will not start without intervention: launch failed requeued held"]


def test_configuring_job_has_no_output_yet(scripted_controller):
    messages, booting = [], replace(RUNNING, job_state=JobState.RUNNING | JobStateFlag.CONFIGURING)
    job_monitor.show_output("7", scripted_controller(booting), messages.append, follow=False)
    assert messages == ["job 7 is pending: its nodes are being prepared"]


def test_error_explains_that_slurmd_cannot_serve_output(scripted_controller, monkeypatch, tmp_path):
    monkeypatch.setattr(NodeClient, "request", lambda *_: RpcError(errno.ENOTDIR))
    with pytest.raises(
        CommandError, match=r"from node n1 \(Slurm's slurmd cannot serve job output\) or locally \(No such file"
    ):
        job_monitor.show_output("7", scripted_controller(replace(RUNNING, work_dir=str(tmp_path))), print, follow=False)


@pytest.mark.parametrize(
    ("code", "message"),
    [(Errno.ESLURM_USER_ID_MISSING, "the job belongs to another user"), (errno.ENOTDIR, "cannot serve job output")],
)
def test_unreadable_output_of_other_user_is_an_error(scripted_controller, monkeypatch, code, message):
    def raise_permission_error(*_):
        raise PermissionError(errno.EACCES, "Permission denied")

    output, foreign_job = (
        job_monitor.open_output(scripted_controller(), print),
        replace(RUNNING, user_id=os.getuid() + 1),
    )
    with monkeypatch.context() as patched, pytest.raises(CommandError, match=f"{message}.*Permission denied"):
        patched.setattr(NodeClient, "request", lambda *_: RpcError(code))
        patched.setattr(client_sources, "read_locally", raise_permission_error)
        list(output.read_new(foreign_job, is_last=False))


def test_requeued_job_reports_path_of_previous_output(scripted_controller, tmp_path):
    messages, requeued = [], replace(pending_job(JobReason(1)), restart_cnt=1, work_dir=str(tmp_path), std_out="out")
    job_monitor.show_output("7", scripted_controller(requeued), messages.append, follow=False)
    (tmp_path / "out").touch()
    job_monitor.show_output("7", scripted_controller(requeued), messages.append, follow=False)
    assert messages == [
        *["job 7 is pending: behind other jobs"] * 2,
        f"the job was requeued; the output of its previous run is in {tmp_path}/out",
    ]


@pytest.mark.parametrize(
    "reason",
    [
        "ReservationDeleted",
        "BurstBufferOperation",
        "MaxMemPerLimit",
        "AccountNotAllowed",
        "QOSNotAllowed",
        "InvalidAccount",
        "InvalidQOS",
        "AssocMaxWallDurationPerJobLimit",
        "QOSMaxWallDurationPerJobLimit",
    ],
)
def test_wait_warns_about_other_permanent_reasons(scripted_controller, reason):
    messages, (code,) = [], (member for member in JobReason if member.text == reason)
    list(job_monitor.wait_for_jobs(["7"], scripted_controller(pending_job(code), COMPLETED), messages.append))
    assert messages == [f"job 7 will not start without intervention: {describe_reason(reason)}"]


def test_wait_reports_incomplete_stage_out(scripted_controller):
    messages, state = [], JobState.COMPLETE | JobStateFlag.STAGE_OUT
    list(
        job_monitor.wait_for_jobs(
            ["7"], scripted_controller(replace(RUNNING, job_state=state, state_desc="full")), messages.append
        )
    )
    assert messages == ["job 7 has ended, but its burst buffer data has not been staged out: full"]


def test_follow_reports_configuring_nodes_once(scripted_controller):
    messages, booting = [], replace(RUNNING, job_state=JobState.RUNNING | JobStateFlag.CONFIGURING)
    job_monitor.show_output("7", scripted_controller(booting, booting, COMPLETED), messages.append, follow=True)
    assert messages == ["job 7 is pending: its nodes are being prepared"]


def test_job_in_prolog_may_have_no_output_yet(scripted_controller, monkeypatch, tmp_path):
    monkeypatch.setattr(NodeClient, "request", lambda *_: RpcError(Errno.ESLURM_INVALID_JOB_ID))
    messages, in_prolog = [], replace(RUNNING, state_reason=JobReason.PROLOG, work_dir=str(tmp_path))
    job_monitor.show_output("7", scripted_controller(in_prolog), messages.append, follow=False)
    assert messages == ["job 7 is pending: its nodes are being prepared"]


@pytest.mark.parametrize(
    ("state", "outcome"), [(JobState.CANCELLED, "was cancelled"), (JobState.DEADLINE, "missed its deadline")]
)
def test_job_ended_while_pending_reports_outcome_and_previous_output(scripted_controller, tmp_path, state, outcome):
    messages, ended = [], replace(pending_job(0), job_state=state, restart_cnt=1, work_dir=str(tmp_path), std_out="out")
    (tmp_path / "out").touch()
    job_monitor.show_outputs("7", scripted_controller(ended), messages.append, follow=False)
    assert messages == [
        f"the job was requeued; the output of its previous run is in {tmp_path}/out",
        f"job 7 {outcome} while pending",
    ]


@pytest.mark.parametrize(
    ("status", "reason"), [(9, "RaisedSignal:9(Killed)"), (Errno.ESLURMD_IO_ERROR, "JobLaunchFailure")]
)
def test_death_by_signal_is_not_reported_as_launch_failure(status, reason):
    ended = replace(RUNNING, job_state=JobState.FAILED, state_reason=JobReason.FAIL_LAUNCH, exit_code=status)
    assert next(job_infos(ended)).reason == reason


@pytest.mark.parametrize("code", [errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID, errno.ENOTDIR])
def test_missing_output_of_job_cancelled_in_prolog_is_explained(scripted_controller, monkeypatch, tmp_path, code):
    monkeypatch.setattr(NodeClient, "request", lambda *_: RpcError(code))
    ended = replace(RUNNING, job_state=JobState.CANCELLED, work_dir=str(tmp_path))
    with pytest.raises(
        OutputMissingError, match=r"^job 7 was cancelled, possibly before its script started: .*slurm-7"
    ):
        job_monitor.show_outputs("7", scripted_controller(ended), print, follow=False)


def test_wait_for_a_quota_names_the_command_that_explains_it(scripted_controller):
    messages, job = [], replace(pending_job(0), state_desc="QOSMaxGRESPerUser")
    job_monitor.wait_for_start("7", scripted_controller(job, job, RUNNING), messages.append)
    assert messages == ["job 7 is pending: GPU or device limit of its user reached"]

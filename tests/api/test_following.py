"""What `flurm run`, `logs` and `wait` make of a controller's answers, one after another."""

import errno
import os

import pytest
from msgspec.structs import replace

from flurm.api.records import job_infos
from flurm.client import following, written
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobReason, JobState, JobStateFlag
from protocol.errno import Errno

AWAY = Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
OVER = wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.COMPLETE)
RUNS = wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.RUNNING, batch_host="n1", array_task_id=NO_VAL)


def waits(reason):
    return wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.PENDING, state_reason=reason, array_task_id=NO_VAL)


@pytest.fixture
def answering(monkeypatch):
    def controller(*answers):
        def known_of(*_):
            if isinstance(answer := next(left), Refused):
                raise answer
            return [answer]

        left = iter(answers)
        monkeypatch.setattr(following, "known_of", known_of)
        return Controller([], NoneSigner(0, 0, "here"))

    monkeypatch.setattr(following, "WAITS_S", -1)
    monkeypatch.setattr(following, "FIRST_PAUSE_S", 0)
    return controller


def test_a_wait_that_begins_while_the_controllers_are_away_says_so_once_and_goes_on(answering):
    said = []
    assert (list(following.end_of(["7"], answering(AWAY, AWAY, OVER), said.append)), len(said)) == ([OVER], 1)


def test_output_is_waited_for_only_where_it_is_followed(answering):
    assert following.show_output("7", answering(AWAY, OVER), print, follows=True) == OVER
    with pytest.raises(Refused):
        following.show_output("7", answering(AWAY, OVER), print, follows=False)


def test_none_is_no_reason_to_wait(answering):
    said = []
    following.show_output("7", answering(waits(0), waits(JobReason(1)), OVER), said.append, follows=True)
    following.show_output("7", answering(waits(0)), said.append, follows=False)
    assert said == ["job 7 is pending: Priority", "job 7 is pending"]


def test_a_wait_that_would_never_end_by_itself_says_so_once(answering):
    said, in_vain = [], waits(JobReason.DEP_INVALID)
    list(following.end_of(["7"], answering(waits(JobReason(1)), in_vain, in_vain, OVER), said.append))
    assert said == ["job 7 will not start without intervention: DependencyNeverSatisfied"]


def test_so_does_a_run_that_would_never_begin(answering):
    said, too_large = [], waits(JobReason.PART_CONFIG)
    following.show_output("7", answering(waits(JobReason(1)), too_large, too_large, OVER), said.append, follows=True)
    assert said == ["job 7 is pending: Priority", "job 7 will not start without intervention: PartitionConfig"]


def test_a_hold_is_called_as_squeue_calls_it(answering):
    said, held = [], replace(waits(JobReason.HELD_USER), state_desc="launch failed requeued held")
    list(following.end_of(["7"], answering(held, OVER), said.append))
    assert said == ["job 7 will not start without intervention: launch failed requeued held"]


def test_a_job_whose_nodes_are_not_ready_has_no_output_yet(answering):
    said, booting = [], replace(RUNS, job_state=JobState.RUNNING | JobStateFlag.CONFIGURING)
    following.show_output("7", answering(booting), said.append, follows=False)
    assert said == ["job 7 is pending: its nodes are being prepared"]


def test_a_slurmd_is_said_to_give_no_output(answering, monkeypatch, tmp_path):
    monkeypatch.setattr(written.Nodes, "ask", lambda *_: Refused(errno.ENOTDIR))
    with pytest.raises(
        CommandError, match=r"from node n1 \(Slurm's slurmd cannot serve job output\) or locally \(No such file"
    ):
        following.show_output("7", answering(replace(RUNS, work_dir=str(tmp_path))), print, follows=False)


@pytest.mark.parametrize(
    ("number", "said"),
    [(Errno.ESLURM_USER_ID_MISSING, "the job belongs to another user"), (errno.ENOTDIR, "cannot serve job output")],
)
def test_output_that_is_another_users_secret_is_not_taken_for_none_yet(answering, monkeypatch, number, said):
    def denied(*_):
        raise PermissionError(errno.EACCES, "Permission denied")

    output, theirs = written.Output(answering()), replace(RUNS, user_id=os.getuid() + 1)
    with monkeypatch.context() as patched, pytest.raises(CommandError, match=f"{said}.*Permission denied"):
        patched.setattr(written.Nodes, "ask", lambda *_: Refused(number))
        patched.setattr(written, "_read_locally", denied)
        list(output.news(theirs, "stdout", must=False))


def test_a_job_that_waits_again_tells_where_its_last_output_is(answering, tmp_path):
    said, again = [], replace(waits(JobReason(1)), restart_cnt=1, work_dir=str(tmp_path), std_out="out")
    following.show_output("7", answering(again), said.append, follows=False)
    (tmp_path / "out").touch()
    following.show_output("7", answering(again), said.append, follows=False)
    assert said == [
        *["job 7 is pending: Priority"] * 2,
        f"the job was requeued; the output of its previous run is in {tmp_path}/out",
    ]


@pytest.mark.parametrize(
    "word",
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
def test_wait_tells_of_other_reasons_that_last(answering, word):
    said, (number,) = [], (each for each in JobReason if each.text == word)
    list(following.end_of(["7"], answering(waits(number), OVER), said.append))
    assert said == [f"job 7 will not start without intervention: {word}"]


def test_wait_tells_that_the_data_are_not_staged_out(answering):
    said, state = [], JobState.COMPLETE | JobStateFlag.STAGE_OUT
    list(following.end_of(["7"], answering(replace(RUNS, job_state=state, state_desc="full")), said.append))
    assert said == ["job 7 has ended, but its burst buffer data has not been staged out: full"]


def test_who_follows_a_job_is_told_once_that_its_nodes_are_not_ready(answering):
    said, booting = [], replace(RUNS, job_state=JobState.RUNNING | JobStateFlag.CONFIGURING)
    following.show_output("7", answering(booting, booting, OVER), said.append, follows=True)
    assert said == ["job 7 is pending: its nodes are being prepared"]


def test_a_job_in_its_prolog_may_have_no_output_yet(answering, monkeypatch, tmp_path):
    monkeypatch.setattr(written.Nodes, "ask", lambda *_: Refused(Errno.ESLURM_INVALID_JOB_ID))
    said, early = [], replace(RUNS, state_reason=JobReason.PROLOG, work_dir=str(tmp_path))
    following.show_output("7", answering(early), said.append, follows=False)
    assert said == ["job 7 is pending: its nodes are being prepared"]


@pytest.mark.parametrize(
    ("state", "how"), [(JobState.CANCELLED, "was cancelled"), (JobState.DEADLINE, "missed its deadline")]
)
def test_a_job_that_has_ended_in_the_queue_tells_so_and_where_its_last_output_is(answering, tmp_path, state, how):
    said, ended = [], replace(waits(0), job_state=state, restart_cnt=1, work_dir=str(tmp_path), std_out="out")
    (tmp_path / "out").touch()
    following.show_outputs("7", answering(ended), said.append, follows=False)
    assert said == [
        f"job 7 {how} while pending",
        f"the job was requeued; the output of its previous run is in {tmp_path}/out",
    ]


@pytest.mark.parametrize(
    ("status", "reason"), [(9, "RaisedSignal:9(Killed)"), (Errno.ESLURMD_IO_ERROR, "JobLaunchFailure")]
)
def test_python_does_not_call_a_death_by_signal_a_failed_launch(status, reason):
    ended = replace(RUNS, job_state=JobState.FAILED, state_reason=JobReason.FAIL_LAUNCH, exit_code=status)
    assert next(job_infos(ended)).reason == reason


@pytest.mark.parametrize("number", [errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID, errno.ENOTDIR])
def test_a_job_that_was_cancelled_in_its_prolog_tells_why_it_may_have_no_file(answering, monkeypatch, tmp_path, number):
    monkeypatch.setattr(written.Nodes, "ask", lambda *_: Refused(number))
    ended = replace(RUNS, job_state=JobState.CANCELLED, work_dir=str(tmp_path))
    with pytest.raises(written.Removed, match=r"^job 7 was cancelled, possibly before its script started: .*slurm-7"):
        following.show_outputs("7", answering(ended), print, follows=False)


def test_of_a_file_that_is_appended_to_each_line_of_the_job_is_given_once(answering, monkeypatch, tmp_path):
    def news(on_the_node, run):
        def ask(nodes, node, kind, asked):
            return wire.ForwardData(data=on_the_node[written.OutputPiece.at(asked.address).offset :])

        monkeypatch.setattr(written.Nodes, "ask", ask)
        return b"".join(output.news(replace(RUNS, restart_cnt=run, **files), "stdout", must=False))

    controller, files = answering(), {"work_dir": str(tmp_path), "std_out": "out"}
    controller.config = replace(controller.config, job_file_append=True)
    (tmp_path / "out").write_bytes(old := b"old\n" * 100)
    output = written.Output(controller, wire.JobDescription(**files))
    looks = (b"", 0), (old + b"a", 0), (b"", 1), (old + b"ab", 1), (b"another disk", 2)
    assert [news(*each) for each in looks] == [b"", b"a", b"", b"b", b"another disk"]

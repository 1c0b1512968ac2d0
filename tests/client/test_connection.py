"""Which of several controllers FLURM's own commands ask."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import socket
from types import SimpleNamespace

import pytest

from flurm.client import busy, connection, submitting
from flurm.client.any_release import AnyRelease
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.sbatch import command as sbatch
from flurm.client.srun import step
from flurm.client.steps import allocation
from flurm.client.steps.voice import Voice
from flurm.net import persistent, rpc
from protocol.auth import MungeKey, Signer
from protocol.auth.authority import NoneSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import (
    Allocation,
    JobDescription,
    JobDescriptionList,
    ReturnCode,
    ReturnCodeText,
    StepCreateRequest,
    StepCreateResponse,
    SubmitResponse,
)
from protocol.versions import Version
from tests.node_daemon.controller import FakeController

SIGNER = Signer(MungeKey(bytes(64)), os.getuid(), os.getgid())


def saying(code: int) -> FakeController:
    """A controller that answers everything with a number."""
    made = FakeController(SIGNER)
    made.answers = lambda heard: (MessageType.RESPONSE_SLURM_RC, ReturnCode(code))
    return made


@pytest.mark.parametrize("code", [Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP])
def test_one_that_stands_by_is_passed_over_and_the_last_is_believed(code):
    standing_by, in_charge = saying(code), saying(0)
    first, second = standing_by.address, in_charge.address
    assert Controller([first, second], SIGNER).ask(MessageType.REQUEST_PING) == ReturnCode(0)
    for addresses, named in (([second, first], first), ([first], None)):
        with pytest.raises(Refused) as refused:
            Controller(addresses, SIGNER).ask(MessageType.REQUEST_PING, address=named)
        assert refused.value.number == code
    for each in (standing_by, in_charge):
        each.close()


def test_one_that_does_not_answer_is_not_waited_for_again_in_other_versions():
    with socket.create_server(("127.0.0.1", 0)) as mute:
        with pytest.raises(Refused):
            AnyRelease(Controller([mute.getsockname()], SIGNER, timeout_s=0.05)).ask(MessageType.REQUEST_PING)
        mute.setblocking(False)
        with contextlib.suppress(BlockingIOError):  # a slow machine has not come as far
            mute.accept()[0].close()
        with pytest.raises(BlockingIOError):
            mute.accept()


@pytest.mark.parametrize(
    ("signer", "failure", "requests", "different"),
    [
        (SIGNER, rpc.NoAnswer, 3, 1),
        (SIGNER, rpc.Unreachable, 3, 1),
        (SIGNER, rpc.NotConnected, 3, 3),
        (NoneSigner(0, 0, "here"), rpc.NoAnswer, 1, 1),
        (NoneSigner(0, 0, "here"), rpc.NotConnected, 3, 1),
    ],
)
def test_a_submission_that_may_have_been_seen_goes_on_only_under_its_name(
    monkeypatch, signer, failure, requests, different
):
    sent = []

    def send(address, request, timeout_s, check):
        sent.append(request)
        raise failure

    monkeypatch.setattr(connection, "send", send)
    with pytest.raises(Refused):
        Controller([("c1", 1), ("c2", 1), ("c3", 1)], signer).ask(
            MessageType.REQUEST_SUBMIT_BATCH_JOB, JobDescription()
        )
    assert (len(sent), len(set(sent))) == (requests, different)


def answering(monkeypatch, **how):
    """Hosts fail as `how` says, or answer with that number; whom it was sent to."""
    asked = []

    def send(address, request, timeout_s, check):
        asked.append(address[0])
        if not isinstance(number := how[address[0]], int):
            raise number
        return rpc.Answer(None, MessageType.RESPONSE_SLURM_RC, ReturnCode(number))

    monkeypatch.setattr(connection, "send", send)
    return Controller([(name, 1) for name in how], SIGNER), asked


def test_a_controller_that_hangs_is_waited_for_once(monkeypatch):
    controller, asked = answering(monkeypatch, c1=rpc.Unreachable, c2=0)
    for _ in range(3):
        controller.ask(MessageType.REQUEST_PING)
    assert asked == ["c1", "c2", "c2", "c2"]


@pytest.mark.parametrize("second", [rpc.NotConnected, Errno.ESLURM_IN_STANDBY_USE_BACKUP])
@pytest.mark.parametrize(("first", "may_be_there"), [(rpc.NoAnswer, True), (rpc.NotConnected, False)])
def test_who_submits_is_told_where_his_job_may_be_there(monkeypatch, first, second, may_be_there):
    controller, _ = answering(monkeypatch, c1=first, c2=second)
    with pytest.raises(Refused) as refused:
        controller.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, JobDescription())
    assert ("check squeue" in (refused.value.message or "")) == may_be_there


def test_a_job_whose_nodes_boot_is_not_given_up_while_the_controllers_are_away(monkeypatch):
    controller, _ = answering(monkeypatch, c1=rpc.NotConnected)
    assert not allocation._is_ready(7, controller)
    controller, _ = answering(monkeypatch, c1=Errno.ESLURM_ALREADY_DONE)
    with pytest.raises(Refused):
        allocation._is_ready(7, controller)


def test_a_job_finds_its_allocation_and_gets_its_step_when_controllers_are_back(monkeypatch):
    script = []

    def send(address, request, timeout_s, check):
        if isinstance(came := script.pop(0), type):
            raise came
        return rpc.Answer(None, 0, came)

    def create():
        inbox = SimpleNamespace(port=1, next=lambda until_s: None)
        return step.create(StepCreateRequest(), connection.VERSION, controller, inbox, voice, None)

    monkeypatch.setattr(connection, "send", send)
    monkeypatch.setattr(allocation.time, "sleep", lambda seconds: None)
    controller, voice = Controller([("c1", 1)], SIGNER), Voice("srun", is_quiet=True)
    script[:] = rpc.NotConnected, rpc.NoAnswer, Allocation(job_id=7)
    assert allocation.confirm(7, controller, voice).job_id == 7
    script[:] = rpc.NotConnected, rpc.NotConnected, StepCreateResponse()
    assert create() == StepCreateResponse()
    script[:] = rpc.NoAnswer, StepCreateResponse()
    with pytest.raises(CommandError, match="Unable to create step"):  # the first may be there, and hold the CPUs
        create()


def test_where_no_keeper_of_accounts_answers_all_are_named():
    with socket.socket() as one, socket.socket() as two:
        for each in (one, two):
            each.bind(("127.0.0.1", 0))
        with pytest.raises(rpc.Unreachable, match=f":{one.getsockname()[1]}: .*:{two.getsockname()[1]}: "):
            persistent.connect([one.getsockname(), two.getsockname()], "test", SIGNER)


def scripted(monkeypatch, *script):
    """Two controllers from whom these come, one after the other; what is left of them, and the pauses between."""
    left, pauses = list(script), []

    def send(address, request, timeout_s, check):
        if isinstance(came := left.pop(0), type):
            raise came
        return rpc.Answer(None, MessageType.RESPONSE_SLURM_RC, came)

    monkeypatch.setattr(connection, "send", send)
    monkeypatch.setattr(busy, "time", SimpleNamespace(sleep=pauses.append))
    return Controller([("c1", 1), ("c2", 1)], SIGNER), left, pauses


def allocated(controller, patience_s=None, heard=None):
    inbox = SimpleNamespace(port=1, catch=lambda *signals: None, next=lambda until_s: heard)
    return allocation.obtain([JobDescription()], controller, inbox, Voice("srun"), patience_s, print)[0]


@pytest.mark.parametrize("number", [errno.EAGAIN, Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF])
def test_who_submits_comes_again_when_he_is_told_to(monkeypatch, capfd, number):
    again, taken = [ReturnCode(number)] * 2, SubmitResponse(job_id=7)
    got = Allocation(job_id=7, node_list="n1")
    controller, left, _ = scripted(monkeypatch, *again, taken, *again, taken, *again, got)
    monkeypatch.setattr(allocation, "_is_ready", lambda *_: True)
    assert sbatch._submit([JobDescription()], {}, controller, None) == 0
    assert submitting.submit(JobDescription(), controller, print)[0] == 7
    assert allocated(controller).job_id == 7
    assert not left and "".join(capfd.readouterr()).count("sleeping and retrying") == 3


def test_a_controller_that_stays_busy_is_given_up(monkeypatch):
    controller, _, pauses = scripted(monkeypatch, *[ReturnCode(errno.EAGAIN)] * 100)
    with pytest.raises(Refused):
        submitting.submit(JobDescription(), controller, print)
    assert sum(pauses) == pytest.approx(busy.PATIENCE_S)


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ((rpc.Unreachable, ReturnCode(errno.EAGAIN)), "check squeue"),
        ((ReturnCodeText(return_code=errno.EAGAIN, err_msg="takes 2 jobs per user"),), "2 jobs"),
    ],
)
def test_nobody_comes_again_whose_job_may_be_there_or_is_beyond_a_limit(monkeypatch, script, said):
    controller, _, pauses = scripted(monkeypatch, *script)
    with pytest.raises(Refused) as refused:
        submitting.submit(JobDescription(), controller, print)
    assert said in refused.value.message and not pauses


def test_srun_does_not_come_again_with_immediate_or_after_a_signal(monkeypatch):
    controller, _, _ = scripted(monkeypatch, *[ReturnCode(errno.EAGAIN)] * 2)
    with pytest.raises(Refused):
        allocated(controller, patience_s=1)
    with pytest.raises(CommandError) as ended:
        allocated(controller, heard=signal.SIGINT)
    assert ended.value.status == 130


def test_an_answer_that_is_late_is_not_told_as_a_failure_to_connect():
    with socket.create_server(("127.0.0.1", 0)) as late:
        asking = Controller([late.getsockname()], SIGNER, timeout_s=0.1)
        with pytest.raises(Refused, match="Socket timed out") as refusal:
            asking.ask(MessageType.REQUEST_PING)
    assert refusal.value.unreachable
    with pytest.raises(Refused, match="connect failure"):
        asking.ask(MessageType.REQUEST_PING)


@pytest.mark.parametrize(("newest", "named"), [(Version.V22_05, "n[1,3]"), (Version.V24_11, "n[3,1,3]")])
def test_slurmctld_22_05_is_asked_for_each_node_once(monkeypatch, newest, named):
    monkeypatch.setattr(AnyRelease, "_understood", lambda _, versions: next(v for v in versions if v <= newest))
    monkeypatch.setattr(Controller, "ask", lambda _, kind, record, **__: record)
    controller = AnyRelease(Controller([], SIGNER))
    job = JobDescription(req_nodes="n[3,1,3]")
    alone = controller.ask(MessageType.REQUEST_RESOURCE_ALLOCATION, job)
    (part,) = controller.ask(MessageType.REQUEST_HET_JOB_ALLOCATION, JobDescriptionList([job])).job_req_list
    assert (alone.req_nodes, part.req_nodes, job.req_nodes) == (named, named, "n[3,1,3]")

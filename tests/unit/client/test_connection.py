"""Controller selection, failover and retries in FLURM's commands."""

import contextlib
import errno
import os
import signal
import socket
from types import SimpleNamespace

import pytest

from flurm.client import batch_submit, connection, submit_retry
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.failover import Failover
from flurm.client.sbatch import command as sbatch
from flurm.client.srun import step
from flurm.client.steps import allocation
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.version_negotiation import NegotiatingClient
from flurm.net import persistent, rpc
from protocol.auth import MungeKey, Signer
from protocol.auth.authenticator import NoneSigner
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
from tests.support.flurmd.fake_controller import FakeController

SIGNER = Signer(MungeKey(bytes(64)), os.getuid(), os.getgid())


def controller_returning(code: int) -> FakeController:
    """Start a fake controller that replies to every request with the return code `code`."""
    fake = FakeController(SIGNER)
    fake.responder = lambda request: (MessageType.RESPONSE_SLURM_RC, ReturnCode(code))
    return fake


@pytest.mark.parametrize("code", [Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP])
def test_standby_is_skipped_unless_no_other_controller_remains(code):
    standby, leader = controller_returning(code), controller_returning(0)
    first, second = standby.address, leader.address
    assert ControllerClient([first, second], SIGNER).request(MessageType.REQUEST_PING) == ReturnCode(0)
    for addresses, target in (([second, first], first), ([first], None)):
        with pytest.raises(RpcError) as refused:
            ControllerClient(addresses, SIGNER).request(MessageType.REQUEST_PING, address=target)
        assert refused.value.number == code
    for fake in (standby, leader):
        fake.close()


def test_silent_controller_is_not_retried_with_other_protocol_versions():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with pytest.raises(RpcError):
            NegotiatingClient(ControllerClient([silent.getsockname()], SIGNER, timeout_s=0.05)).request(
                MessageType.REQUEST_PING
            )
        silent.setblocking(False)
        with contextlib.suppress(BlockingIOError):  # On a slow machine the client may time out before it connects.
            silent.accept()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept()


@pytest.mark.parametrize(
    ("signer", "failure", "requests", "distinct"),
    [
        (SIGNER, rpc.NoResponseError, 3, 1),
        (SIGNER, rpc.UnreachableError, 3, 1),
        (SIGNER, rpc.NotConnectedError, 3, 3),
        (NoneSigner(0, 0, "here"), rpc.NoResponseError, 1, 1),
        (NoneSigner(0, 0, "here"), rpc.NotConnectedError, 3, 1),
    ],
)
def test_possibly_delivered_submission_is_resent_only_with_same_credential(
    monkeypatch, signer, failure, requests, distinct
):
    sent = []

    def send(failover, address, request):
        sent.append(request)
        raise failure

    monkeypatch.setattr(Failover, "send", send)
    with pytest.raises(RpcError):
        ControllerClient([("c1", 1), ("c2", 1), ("c3", 1)], signer).request(
            MessageType.REQUEST_SUBMIT_BATCH_JOB, JobDescription()
        )
    assert (len(sent), len(set(sent))) == (requests, distinct)


def stub_hosts(monkeypatch, **outcome_by_host):
    """Make each host raise an exception or return a code; return the client and the hosts it contacts."""
    contacted = []

    def send(failover, address, request):
        contacted.append(address[0])
        if not isinstance(code := outcome_by_host[address[0]], int):
            raise code
        return rpc.RpcResponse(None, MessageType.RESPONSE_SLURM_RC, ReturnCode(code))

    monkeypatch.setattr(Failover, "send", send)
    return ControllerClient([(name, 1) for name in outcome_by_host], SIGNER), contacted


def test_unreachable_controller_is_tried_only_once(monkeypatch):
    controller, contacted = stub_hosts(monkeypatch, c1=rpc.UnreachableError, c2=0)
    for _ in range(3):
        controller.request(MessageType.REQUEST_PING)
    assert contacted == ["c1", "c2", "c2", "c2"]


@pytest.mark.parametrize("second", [rpc.NotConnectedError, Errno.ESLURM_IN_STANDBY_USE_BACKUP])
@pytest.mark.parametrize(("first", "may_exist"), [(rpc.NoResponseError, True), (rpc.NotConnectedError, False)])
def test_submit_error_warns_if_job_may_have_been_created(monkeypatch, first, second, may_exist):
    controller, _ = stub_hosts(monkeypatch, c1=first, c2=second)
    with pytest.raises(RpcError) as refused:
        controller.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, JobDescription())
    assert ("check squeue" in (refused.value.message or "")) == may_exist


def test_wait_for_booting_nodes_survives_controller_outage(monkeypatch):
    controller, _ = stub_hosts(monkeypatch, c1=rpc.NotConnectedError)
    assert not allocation._is_ready(7, controller)
    controller, _ = stub_hosts(monkeypatch, c1=Errno.ESLURM_ALREADY_DONE)
    with pytest.raises(RpcError):
        allocation._is_ready(7, controller)


def test_allocation_lookup_and_step_creation_retry_after_outage(monkeypatch):
    script = []

    def send(failover, address, request):
        if isinstance(outcome := script.pop(0), type):
            raise outcome
        return rpc.RpcResponse(None, 0, outcome)

    def create():
        inbox = SimpleNamespace(port=1, pin="", next_event=lambda until_s: None)
        return step.create(StepCreateRequest(), connection.VERSION, controller, inbox, reporter, None)

    monkeypatch.setattr(Failover, "send", send)
    monkeypatch.setattr(allocation.time, "sleep", lambda seconds: None)
    controller, reporter = ControllerClient([("c1", 1)], SIGNER), CommandLog("srun", is_quiet=True)
    script[:] = rpc.NotConnectedError, rpc.NoResponseError, Allocation(job_id=7)
    assert allocation.confirm_allocation(7, controller, reporter).job_id == 7
    script[:] = rpc.NotConnectedError, rpc.NotConnectedError, StepCreateResponse()
    assert create() == StepCreateResponse()
    script[:] = rpc.NoResponseError, StepCreateResponse()
    # The first request may have created a step that holds the CPUs.
    with pytest.raises(CommandError, match="Unable to create step"):
        create()


def test_error_names_all_unreachable_accounting_daemons():
    with socket.socket() as first, socket.socket() as second:
        for sock in (first, second):
            sock.bind(("127.0.0.1", 0))
        with pytest.raises(rpc.UnreachableError, match=f":{first.getsockname()[1]}: .*:{second.getsockname()[1]}: "):
            persistent.connect_to_accounting([first.getsockname(), second.getsockname()], "test", SIGNER)


def script_replies(monkeypatch, *script):
    """Script the replies of two controllers; return the client, the unused replies and the retry pauses."""
    remaining, pauses = list(script), []

    def send(failover, address, request):
        if isinstance(outcome := remaining.pop(0), type):
            raise outcome
        return rpc.RpcResponse(None, MessageType.RESPONSE_SLURM_RC, outcome)

    monkeypatch.setattr(Failover, "send", send)
    monkeypatch.setattr(submit_retry, "time", SimpleNamespace(sleep=pauses.append))
    return ControllerClient([("c1", 1), ("c2", 1)], SIGNER), remaining, pauses


def allocate(controller, timeout_s=None, event=None):
    inbox = SimpleNamespace(port=1, pin="", catch_signals=lambda *signals: None, next_event=lambda until_s: event)
    return allocation.allocate([JobDescription()], controller, inbox, CommandLog("srun"), timeout_s, print)[0]


@pytest.mark.parametrize("code", [errno.EAGAIN, Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF])
def test_submission_is_retried_while_controller_is_busy(monkeypatch, capfd, code):
    busy_replies, accepted = [ReturnCode(code)] * 2, SubmitResponse(job_id=7)
    granted = Allocation(job_id=7, node_list="n1")
    controller, remaining, _ = script_replies(
        monkeypatch, *busy_replies, accepted, *busy_replies, accepted, *busy_replies, granted
    )
    monkeypatch.setattr(allocation, "_is_ready", lambda *_: True)
    assert sbatch._submit([JobDescription()], {}, controller, None) == 0
    assert batch_submit.submit(JobDescription(), controller, print)[0] == 7
    assert allocate(controller).job_id == 7
    assert not remaining and "".join(capfd.readouterr()).count("sleeping and retrying") == 3


def test_retries_stop_if_controller_stays_busy(monkeypatch):
    controller, _, pauses = script_replies(monkeypatch, *[ReturnCode(errno.EAGAIN)] * 100)
    with pytest.raises(RpcError):
        batch_submit.submit(JobDescription(), controller, print)
    assert sum(pauses) == pytest.approx(submit_retry.TIMEOUT_S)


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ((rpc.UnreachableError, ReturnCode(errno.EAGAIN)), "check squeue"),
        ((ReturnCodeText(return_code=errno.EAGAIN, err_msg="takes 2 jobs per user"),), "2 jobs"),
    ],
)
def test_no_retry_if_job_may_exist_or_exceeds_a_limit(monkeypatch, script, message):
    controller, _, pauses = script_replies(monkeypatch, *script)
    with pytest.raises(RpcError) as refused:
        batch_submit.submit(JobDescription(), controller, print)
    assert message in refused.value.message and not pauses


def test_srun_does_not_retry_with_immediate_or_after_signal(monkeypatch):
    controller, _, _ = script_replies(monkeypatch, *[ReturnCode(errno.EAGAIN)] * 2)
    with pytest.raises(RpcError):
        allocate(controller, timeout_s=1)
    with pytest.raises(CommandError) as raised:
        allocate(controller, event=signal.SIGINT)
    assert raised.value.status == 130


def test_response_timeout_is_not_reported_as_connect_failure():
    with socket.create_server(("127.0.0.1", 0)) as server:
        controller = ControllerClient([server.getsockname()], SIGNER, timeout_s=0.1)
        with pytest.raises(RpcError, match="Socket timed out") as refusal:
            controller.request(MessageType.REQUEST_PING)
    assert refusal.value.unreachable
    with pytest.raises(RpcError, match="connect failure"):
        controller.request(MessageType.REQUEST_PING)


@pytest.mark.parametrize(("newest", "expected"), [(Version.V22_05, "n[1,3]"), (Version.V24_11, "n[3,1,3]")])
def test_required_nodes_are_deduplicated_for_slurmctld_22_05(monkeypatch, newest, expected):
    monkeypatch.setattr(
        NegotiatingClient, "_probe_version", lambda _, versions: next(v for v in versions if v <= newest)
    )
    monkeypatch.setattr(ControllerClient, "request", lambda _, kind, record, **__: record)
    controller = NegotiatingClient(ControllerClient([], SIGNER))
    job = JobDescription(req_nodes="n[3,1,3]")
    single = controller.request(MessageType.REQUEST_RESOURCE_ALLOCATION, job)
    (component,) = controller.request(MessageType.REQUEST_HET_JOB_ALLOCATION, JobDescriptionList([job])).job_req_list
    assert (single.req_nodes, component.req_nodes, job.req_nodes) == (expected, expected, "n[3,1,3]")

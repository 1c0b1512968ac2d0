"""Tests of how flurmd fails over between controllers and detects their type and protocol version."""

import time

import pytest

from actors.flurmd.reporter import deliver
from flurm.net import rpc
from flurm.node.daemon.controllers import ControllerClient, describe_controller_error
from flurm.node.daemon.messages import StepResult
from flurm.node.daemon.reports import batch_complete
from flurm.node.step_events import MeasuredUsage, StepEnded
from flurm.slurm.launch.spec import BATCH_STEP, StepKey
from protocol.auth import MungeKey, Signer
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.flurm_extensions import report_delay_s
from protocol.messages import BatchComplete, BuildInfoResponse, NodeRegistration, ReturnCode
from protocol.versions import Version
from tests.support.flurmd.fake_controller import FakeController, kill_request
from tests.thorough import thorough_only


@pytest.mark.parametrize(("failure", "distinct_count"), [(rpc.UnreachableError, 1), (rpc.NotConnectedError, 3)])
def test_possibly_delivered_request_is_resent_unchanged(monkeypatch, failure, distinct_count):
    sent = []

    def send(address, request, **timeouts):
        sent.append(request)
        raise failure

    monkeypatch.setattr(rpc, "send", send)
    controllers = ControllerClient([("c1", 1), ("c2", 1), ("c3", 1)], Signer(MungeKey(bytes(64)), 0, 0))
    with pytest.raises(rpc.UnreachableError):
        controllers.call(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, BatchComplete(job_id=7))
    assert (len(sent), len(set(sent))) == (3, distinct_count)


@thorough_only
@pytest.mark.parametrize(
    ("hash_val", "expected_version", "abort_rc"),
    [(7, Version.V26_05, 0), (NO_VAL, Version.V24_11, Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)],
    ids=["slurmctld", "flurm"],
)
def test_protocol_version_and_abort_reply_depend_on_controller_type(
    stopped_cluster, hash_val, expected_version, abort_rc
):
    cluster, build_info = stopped_cluster, BuildInfoResponse(hash_val=hash_val, version="26.05.5")
    cluster.controller.responder = lambda request: (
        (MessageType.RESPONSE_BUILD_INFO, build_info)
        if request.msg_type == MessageType.REQUEST_BUILD_INFO
        else (MessageType.RESPONSE_SLURM_RC, ReturnCode())
    )
    cluster.start()
    assert cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).version == expected_version
    assert cluster.node.call_rc(MessageType.REQUEST_ABORT_JOB, kill_request(7)) == abort_rc


FLURM = Version.V26_05, BuildInfoResponse(hash_val=NO_VAL, version="24.11.0")
SLURMCTLD_22_05 = Version.V22_05, BuildInfoResponse(hash_val=7, version="22.05.8")
SLURMCTLD_26_05 = Version.V26_05, BuildInfoResponse(hash_val=7, version="26.05.5")


@pytest.fixture
def controller_pair():
    """Yield two fake controllers and the node's client for them."""
    signer = Signer(MungeKey(bytes(32)), 0, 0)
    first, second = FakeController(signer), FakeController(signer)
    yield first, second, ControllerClient([first.address, second.address], signer)
    first.close()
    second.close()


def impersonate(controller, max_version, build_info):
    """Make a fake controller present itself as a given release of FLURM or slurmctld."""
    responses = {MessageType.REQUEST_BUILD_INFO: (MessageType.RESPONSE_BUILD_INFO, build_info)}
    controller.max_version = max_version
    controller.responder = lambda request: responses.get(
        request.msg_type, (MessageType.RESPONSE_SLURM_RC, ReturnCode())
    )


@thorough_only
@pytest.mark.parametrize(
    ("before", "after", "expected_version"),
    [
        (FLURM, SLURMCTLD_26_05, Version.V26_05),
        (SLURMCTLD_26_05, FLURM, Version.V24_11),
        (SLURMCTLD_22_05, FLURM, Version.V24_11),
    ],
    ids=["back", "from 26.05", "from 22.05"],
)
def test_replaced_controller_is_detected_at_registration(controller_pair, before, after, expected_version):
    first, _, controllers = controller_pair
    for release in (before, after):
        impersonate(first, *release)
        response = controllers.register(lambda version: NodeRegistration())
    assert (response.frame.version, controllers.is_slurmctld) == (expected_version, after is not FLURM)


@thorough_only
@pytest.mark.parametrize("release", [SLURMCTLD_22_05, SLURMCTLD_26_05], ids=["22.05", "26.05"])
def test_backup_controller_is_assumed_to_match_primary(controller_pair, release):
    primary, backup, controllers = controller_pair
    impersonate(primary, *release)
    impersonate(backup, *release)
    controllers.register(lambda version: NodeRegistration())
    primary.close()
    response = controllers.call(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, BatchComplete(job_id=7))
    assert (response.frame.version, controllers.is_slurmctld) == (release[0], True)


def test_registration_error_is_logged_with_explanation():
    assert describe_controller_error(1007).endswith(
        "1007: Protocol authentication error; "
        "check that the node and the controller have synchronized clocks and the same authentication key"
    )
    assert describe_controller_error(2).endswith(
        "2: no such node; the node was deleted, is not configured, or would exceed MaxNodeCount"
    )
    assert describe_controller_error(2018).endswith("2018: Invalid node name specified")


@pytest.mark.parametrize(
    ("kind", "ended_ago_s", "delays_s"),
    [(FLURM, 100, range(100, 160)), (FLURM, -100, [0]), (SLURMCTLD_26_05, 100, [0])],
    ids=["flurm", "clock set back", "slurmctld"],
)
def test_only_flurm_is_told_how_late_a_completion_is(controller_pair, kind, ended_ago_s, delays_s):
    first, second, controllers = controller_pair
    first.close()
    impersonate(second, *kind)
    ended = StepEnded(StepKey(7, 0, BATCH_STEP), 0, MeasuredUsage(user_s=1.0, ended_s=time.time() - ended_ago_s))
    assert deliver(batch_complete(StepResult(ended), "n1"), controllers, None).done
    assert report_delay_s(second.wait_for(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT).record.jobacct) in delays_s

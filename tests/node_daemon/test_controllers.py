"""What a node daemon sends to one controller after the other."""

import pytest

from actors.node_daemon.controllers import Controllers, refusal
from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.messages import BatchComplete, BuildInfoResponse, NodeRegistration, ReturnCode
from protocol.versions import Version
from tests.node_daemon.controller import FakeController, kill
from tests.thorough import thorough_only


@pytest.mark.parametrize(("failure", "different"), [(rpc.Unreachable, 1), (rpc.NotConnected, 3)])
def test_a_report_that_a_controller_may_yet_read_goes_on_under_its_name(monkeypatch, failure, different):
    sent = []

    def send(address, request, **times):
        sent.append(request)
        raise failure

    monkeypatch.setattr(rpc, "send", send)
    controllers = Controllers([("c1", 1), ("c2", 1), ("c3", 1)], Signer(MungeKey(bytes(64)), 0, 0))
    with pytest.raises(rpc.Unreachable):
        controllers.call(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, BatchComplete(job_id=7))
    assert (len(sent), len(set(sent))) == (3, different)


@thorough_only
@pytest.mark.parametrize(
    ("hash_val", "spoken", "aborted"),
    [(7, Version.V26_05, 0), (NO_VAL, Version.V24_11, Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)],
    ids=["slurmctld", "flurm"],
)
def test_a_slurmctld_is_addressed_in_its_release_and_answered_as_by_slurmd(stopped_cluster, hash_val, spoken, aborted):
    cluster, site = stopped_cluster, BuildInfoResponse(hash_val=hash_val, version="26.05.5")
    cluster.controller.answers = lambda heard: (
        (MessageType.RESPONSE_BUILD_INFO, site)
        if heard.msg_type == MessageType.REQUEST_BUILD_INFO
        else (MessageType.RESPONSE_SLURM_RC, ReturnCode())
    )
    cluster.start()
    assert cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).version == spoken
    assert cluster.node.code(MessageType.REQUEST_ABORT_JOB, kill(7)) == aborted


FLURM = Version.V26_05, BuildInfoResponse(hash_val=NO_VAL, version="24.11.0")
OLD = Version.V22_05, BuildInfoResponse(hash_val=7, version="22.05.8")
NEW = Version.V26_05, BuildInfoResponse(hash_val=7, version="26.05.5")


@pytest.fixture
def pair():
    """Two controllers, and what a node knows of them."""
    signer = Signer(MungeKey(bytes(32)), 0, 0)
    first, second = FakeController(signer), FakeController(signer)
    yield first, second, Controllers([first.address, second.address], signer)
    first.close()
    second.close()


def become(controller, newest, site):
    answers = {MessageType.REQUEST_BUILD_INFO: (MessageType.RESPONSE_BUILD_INFO, site)}
    controller.newest = newest
    controller.answers = lambda heard: answers.get(heard.msg_type, (MessageType.RESPONSE_SLURM_RC, ReturnCode()))


@thorough_only
@pytest.mark.parametrize(
    ("before", "after", "spoken"),
    [(FLURM, NEW, Version.V26_05), (NEW, FLURM, Version.V24_11), (OLD, FLURM, Version.V24_11)],
    ids=["back", "from 26.05", "from 22.05"],
)
def test_a_controller_that_takes_the_place_of_another_is_known_for_what_it_is(pair, before, after, spoken):
    first, _, controllers = pair
    for each in (before, after):
        become(first, *each)
        answer = controllers.register(lambda version: NodeRegistration())
    assert (answer.frame.version, controllers.is_slurmctld) == (spoken, after is not FLURM)


@thorough_only
@pytest.mark.parametrize("release", [OLD, NEW], ids=["22.05", "26.05"])
def test_a_backup_that_has_had_no_registration_is_taken_for_what_its_primary_was(pair, release):
    primary, backup, controllers = pair
    become(primary, *release)
    become(backup, *release)
    controllers.register(lambda version: NodeRegistration())
    primary.close()
    answer = controllers.call(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, BatchComplete(job_id=7))
    assert (answer.frame.version, controllers.is_slurmctld) == (release[0], True)


def test_a_refusal_is_logged_in_words():
    assert refusal(1007).endswith(
        "1007: Protocol authentication error; "
        "check that the node and the controller have synchronized clocks and the same authentication key"
    )
    assert refusal(2).endswith("2: no such node; the node was deleted, is not configured, or would exceed MaxNodeCount")
    assert refusal(2018).endswith("2018: Invalid node name specified")

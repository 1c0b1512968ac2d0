"""Request forwarding from followers to the leader, which must preserve the authenticated identity."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import msgspec
import pytest

from flurm.app.application import Application
from flurm.cli.cluster.doctor import cluster as doctor
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.client.connection import ControllerClient
from flurm.config import Config, load
from flurm.console.calls import build_namespace
from flurm.console.refused import CallRefusedError as ConsoleRefused
from flurm.controller.ha import proposals
from flurm.controller.ha.key_mismatch import majority_with_other_key
from flurm.controller.ha.membership import Membership
from flurm.controller.peers import FrameError, PeerTimeoutError
from flurm.controller.published import Published
from flurm.controller.rpc.dispatch import RpcService
from flurm.controller.rpc.forwarding import (
    LIVENESS_CALL,
    ForwardedRequest,
    ForwardedResponse,
    Forwarder,
    NoLeaderError,
    RequestTooLargeError,
    decode_request,
)
from flurm.net import rpc
from flurm.otp import Overloaded
from flurm.raft.records import Configuration
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import NodeInfoRequest
from protocol.versions import NEWEST
from tests.support.controller.multi_user import ALICE, BOB
from tests.support.controller.three_controllers import KEY, NAMES, ThreeControllers
from tests.support.controller_environment import make_controller_env
from tests.support.faults.daemons import RpcClient, RpcRejectedError, make_job_description
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

PROJECT, SHADOW = 3001, 42


def test_forwarded_submission_keeps_authenticated_identity(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        alice = RpcClient((cluster.hosts["c2"], cluster.port), Signer(MungeKey(KEY), ALICE, PROJECT))
        job_id = alice.submit("id", priority=0, user_id=ALICE, group_id=PROJECT)
        spec = cluster.controllers["c1"].system.env.published.cluster.jobs[job_id].spec
        assert (spec.user_id, spec.group_id) == (ALICE, PROJECT)
        for uid, gid, code in (
            (ALICE, SHADOW, Errno.ESLURM_GROUP_ID_MISSING),
            (BOB, PROJECT, Errno.ESLURM_USER_ID_MISSING),
        ):
            with pytest.raises(RpcRejectedError) as excinfo:
                alice.submit("id", priority=0, user_id=uid, group_id=gid)
            assert excinfo.value.code == code


@thorough_only
def test_retry_at_next_controller_does_not_duplicate_job(tmp_path):
    with (
        ThreeControllers(tmp_path) as cluster,
        socket.create_server(("127.0.0.1", 0)) as proxy,
        ThreadPoolExecutor(1) as thread,
    ):

        def relay_and_drop_response():
            proxy.settimeout(60)
            with proxy.accept()[0] as client:
                frame = rpc.receive(client, time.monotonic() + 60, 1 << 20)
                return rpc.send((cluster.hosts["c1"], cluster.port), len(frame).to_bytes(4) + frame, timeout_s=60)

        lost = thread.submit(relay_and_drop_response)
        addresses = [proxy.getsockname(), (cluster.hosts["c2"], cluster.port)]
        job = make_job_description("id", priority=0, user_id=ALICE, group_id=PROJECT)
        response = ControllerClient(addresses, Signer(MungeKey(KEY), ALICE, PROJECT), 60).request(
            MessageType.REQUEST_SUBMIT_BATCH_JOB, job
        )
        jobs = cluster.controllers["c1"].system.env.published.cluster.jobs
        assert list(jobs) == [response.job_id] == [lost.result().body.job_id]


@thorough_only
def test_isolated_controller_redirects_client_quickly(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        isolated, other = cluster.client("c2"), cluster.client("c3")
        cluster.controllers["c2"].peering.peers.close()
        start_s = time.monotonic()
        with pytest.raises(RpcRejectedError) as excinfo:
            isolated.request(MessageType.REQUEST_NODE_INFO, NodeInfoRequest())
        assert excinfo.value.code == Errno.ESLURM_IN_STANDBY_USE_BACKUP
        assert time.monotonic() - start_s < 5, "the rejection must precede the client's 10 s timeout"
        assert other.request(MessageType.REQUEST_NODE_INFO, NodeInfoRequest()) is not None


def forward_oversized_request(**published):
    """Forward a request from a follower whose peer transport rejects it as too long."""
    state = Published()
    for name, value in ({"is_active_leader": False} | published).items():
        setattr(state, name, value)

    def call(*_):
        raise FrameError("too long")

    forwarder = Forwarder("c1", SimpleNamespace(call=call), state, lambda: 10.0)
    return forwarder.forward(ForwardedRequest("c1/1", b"", 0, 0, ("", 0)), False)


def test_oversized_forward_is_distinguished_from_missing_leader():
    with pytest.raises(RequestTooLargeError):
        forward_oversized_request(leader="c2")


def responder_for(probe_leader):
    """Forward a request from c1 and return the name of the controller that responded.

    `probe_leader` simulates the reply of the leader, c2, to a liveness probe. c3 responds immediately.
    """
    state = Published()
    state.is_active_leader, state.leader, state.members = False, "c2", Configuration(voters=("c1", "c2", "c3"))

    def call(peer, kind, payload, timeout_s, longer=None):
        if peer == "c2" and kind == LIVENESS_CALL:
            return probe_leader()
        if peer == "c2" and not all(longer() > 0 for _ in range(3)):
            raise PeerTimeoutError("no answer", sent=True)
        return msgspec.msgpack.encode(ForwardedResponse(True, (peer.encode(), b"")))

    forwarder = Forwarder("c1", SimpleNamespace(call=call), state, lambda: 10.0)
    return forwarder.forward(ForwardedRequest("c1/1", b"", 0, 0, ("", 0)), True).parts[0]


def test_forwarder_waits_for_slow_leader_but_not_silent_or_deposed_one():
    def silent():
        raise PeerTimeoutError("no answer", sent=True)

    assert [responder_for(leader) for leader in (lambda: b"c2", silent, lambda: b"")] == [b"c2", b"c3", b"c3"]


@pytest.mark.parametrize("sent", [True, False])
def test_client_is_not_asked_to_retry_if_first_attempt_may_have_applied(sent):
    state, signer = Published(), Signer(MungeKey(KEY), ALICE, ALICE)
    state.is_active_leader, state.leader, state.members = False, "c2", Configuration(voters=("c1", "c2", "c3"))
    busy = RpcService(
        make_controller_env(
            {"decoder": SimpleNamespace(decode=lambda *_: None)}, authority=Authenticator(signer), config=Config()
        )
    )

    def call(peer, kind, payload, *_):
        if peer == "c2":
            raise PeerTimeoutError("no answer", sent=sent)
        forwarded = decode_request(payload)
        exchange = busy.decode_request(forwarded.data, forwarded.peer, forwarded)
        return msgspec.msgpack.encode(ForwardedResponse(True, busy.error_reply(exchange, Overloaded("jobs", 56))))

    data = rpc.make_request(
        MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description("true"), NEWEST, signer, time.time()
    )
    forwarder = Forwarder("c1", SimpleNamespace(call=call), state, lambda: 10.0)
    response = forwarder.forward(ForwardedRequest("c1/1", data[4:], ALICE, ALICE, ("", 0)), True)
    assert (response.parts is None) is sent


SLOW_HOOK = """
import time

def job_submit(job, partitions, uid):
    with open({path!r}, "a") as file:
        file.write("asked ")
    time.sleep(2.5)
"""


@thorough_only
def test_slow_forwarded_submission_is_processed_once(tmp_path):
    for name in NAMES:
        (tmp_path / name).mkdir()
        (tmp_path / name / "job_submit.py").write_text(SLOW_HOOK.format(path=str(tmp_path / "asked")))
    with ThreeControllers(tmp_path, job_submit_plugins=["python"], raft_election_timeout=[1000, 2000]) as cluster:
        job_id = cluster.client("c2").submit("true", priority=0)
        assert list(cluster.controllers["c1"].system.env.published.cluster.jobs) == [job_id]
        assert (tmp_path / "asked").read_text() == "asked "


def test_forward_fails_immediately_without_reachable_majority():
    start_s = time.monotonic()
    with pytest.raises(NoLeaderError) as excinfo:
        forward_oversized_request(is_alone=True)
    assert not excinfo.value.maybe_executed and time.monotonic() - start_s < 1


@thorough_only
def test_console_drains_via_follower_and_fails_fast_without_majority(tmp_path):
    with ThreeControllers(tmp_path, raft_election_timeout=[1000, 2000]) as cluster:
        system = cluster.controllers["c2"].system
        console, leader = build_namespace(system), cluster.controllers["c1"].system.env.published
        console["drain"]("backup")
        assert leader.cluster.closed.startswith("backup")
        console["resume"]()
        assert leader.cluster.closed is None
        with pytest.raises(ConsoleRefused, match="run the command on c1"):
            console["scheduler"].run_cycle()
        cluster.controllers["c2"].peering.peers.close()
        wait_until(lambda: system.env.published.is_alone)
        start_s = time.monotonic()
        for call in (console["drain"], lambda: console["consensus"].remove_member("c3")):
            with pytest.raises(ConsoleRefused, match="there is no leader"):
                call()
        assert time.monotonic() - start_s < proposals.TIMEOUT_S
        installation = DoctorContext(cluster.controllers["c2"].config_path)
        assert any("is waiting for a majority" in str(finding) for finding in doctor.check(installation))


def make_cluster_with_key_mismatch(directory):
    """Build three controllers, of which c3 has a different MUNGE key."""
    cluster, key = ThreeControllers(directory, raft_election_timeout=[1000, 2000]), directory / "other.key"
    key.touch(0o600)
    key.write_bytes(KEY[::-1])
    path = switch_to_other_key(cluster, "c3")
    cluster.controllers["c3"] = Application(load(path), path)
    return cluster


def switch_to_other_key(cluster, name):
    path = cluster.controllers[name].config_path
    path.write_text(path.read_text().replace("/munge.key", "/other.key"))
    return path


@thorough_only
def test_key_mismatch_is_reported_for_follower(tmp_path):
    with make_cluster_with_key_mismatch(tmp_path) as cluster:
        status = build_namespace(cluster.controllers["c1"].system)["consensus"].cluster_status
        wait_until(lambda: [member["configuration"] for member in status()["members"]] == ["same", "same", "OTHER KEY"])
        wait_until(lambda: "key of c3 differs from this controller's" in status().get("warning", ""))


@pytest.mark.parametrize(
    ("keys", "majority"), [("xyy", "bc"), ("xxy", ""), ("xyz", ""), ("xy?", ""), ("xyyx", ""), ("xyzyy", "bde")]
)
def test_controller_yields_only_to_majority_sharing_one_key(keys, majority):
    voters = "abcde"[: len(keys)]
    key_by_member = {name: key.encode() for name, key in zip(voters, keys, strict=True) if key != "?"}
    assert majority_with_other_key("a", key_by_member, voters) == list(majority)


@thorough_only
def test_leader_with_wrong_key_steps_down_even_with_a_member_down(tmp_path):
    with make_cluster_with_key_mismatch(tmp_path) as cluster:
        mismatched = cluster.controllers["c3"].system
        assert "will transfer leadership again" in build_namespace(mismatched)["consensus"].transfer_leadership("c3")
        wait_until(lambda: cluster.leader("c3") in ("c1", "c2"))
        cluster.controllers.pop("c1").stop()
        wait_until(lambda: cluster.leader("c3") == "c2", 20)
        term = cluster.term("c3")
        Membership(mismatched).transfer("c3")
        wait_until(lambda: cluster.leader("c3") == "c2" and cluster.term("c3") > term, 20)
        assert cluster.client("c2").submit("true", priority=0)


@thorough_only
def test_rolling_key_change_takes_effect_once_majority_has_it(tmp_path):
    with make_cluster_with_key_mismatch(tmp_path) as cluster:
        switch_to_other_key(cluster, "c2")
        cluster.restart("c2")
        wait_until(lambda: cluster.leader("c1") in ("c2", "c3"), 20)

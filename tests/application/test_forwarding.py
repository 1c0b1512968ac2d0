"""A request that another controller passes on is that of whoever has proved himself there, and of nobody else."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import msgspec
import pytest

from actors.net import proposals
from actors.net.forwarding import STILL_THERE, Answer, Forwarded, Forwarder, NobodyInCharge, TooLong, decode
from actors.net.members import Members
from actors.net.odd_key import outvoting
from actors.net.peers import FrameError, PeerTimeout
from actors.net.serving import Service
from actors.published import Published
from flurm.application import Application
from flurm.cli.doctor import cluster as doctor
from flurm.cli.doctor.place import Place
from flurm.client.connection import Controller
from flurm.config import Config, load
from flurm.console.names import namespace
from flurm.console.refused import Refused as ConsoleRefused
from flurm.net import rpc
from flurm.otp import Overloaded
from flurm.raft.records import Configuration
from protocol.auth import Authority, MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import NodeInfoRequest
from protocol.versions import NEWEST
from tests.application.controllers import until
from tests.application.three import KEY, NAMES, Three
from tests.faults.daemons import Client, Refused, description
from tests.surroundings import surroundings
from tests.thorough import thorough_only

ALICE, PROJECT, SHADOW, BOB = 1001, 3001, 42, 1002


def test_who_submits_through_a_controller_that_does_not_lead_is_who_his_credential_says(tmp_path):
    with Three(tmp_path) as cluster:
        alice = Client((cluster.hosts["c2"], cluster.port), Signer(MungeKey(KEY), ALICE, PROJECT))
        job_id = alice.submit("id", priority=0, user_id=ALICE, group_id=PROJECT)
        spec = cluster.controllers["c1"].system.env.published.cluster.jobs[job_id].spec
        assert (spec.user_id, spec.group_id) == (ALICE, PROJECT)
        for uid, gid, code in (
            (ALICE, SHADOW, Errno.ESLURM_GROUP_ID_MISSING),
            (BOB, PROJECT, Errno.ESLURM_USER_ID_MISSING),
        ):
            with pytest.raises(Refused) as refused:
                alice.submit("id", priority=0, user_id=uid, group_id=gid)
            assert refused.value.code == code


@thorough_only
def test_a_job_whose_answer_was_lost_is_not_submitted_again_at_the_next_controller(tmp_path):
    with Three(tmp_path) as cluster, socket.create_server(("127.0.0.1", 0)) as first, ThreadPoolExecutor(1) as thread:

        def lose_the_answer():
            first.settimeout(60)
            with first.accept()[0] as client:
                frame = rpc.receive(client, time.monotonic() + 60, 1 << 20)
                return rpc.send((cluster.hosts["c1"], cluster.port), len(frame).to_bytes(4) + frame, timeout_s=60)

        lost = thread.submit(lose_the_answer)
        addresses = [first.getsockname(), (cluster.hosts["c2"], cluster.port)]
        job = description("id", priority=0, user_id=ALICE, group_id=PROJECT)
        answer = Controller(addresses, Signer(MungeKey(KEY), ALICE, PROJECT), 60).ask(
            MessageType.REQUEST_SUBMIT_BATCH_JOB, job
        )
        jobs = cluster.controllers["c1"].system.env.published.cluster.jobs
        assert list(jobs) == [answer.job_id] == [lost.result().body.job_id]


@thorough_only
def test_who_waits_at_a_controller_that_has_lost_the_others_is_soon_sent_to_the_next(tmp_path):
    with Three(tmp_path) as cluster:
        lost, other = cluster.client("c2"), cluster.client("c3")
        cluster.controllers["c2"].peering.peers.close()
        began_s = time.monotonic()
        with pytest.raises(Refused) as refused:
            lost.ask(MessageType.REQUEST_NODE_INFO, NodeInfoRequest())
        assert refused.value.code == Errno.ESLURM_IN_STANDBY_USE_BACKUP
        assert time.monotonic() - began_s < 5, "a client would wait for ten"
        assert other.ask(MessageType.REQUEST_NODE_INFO, NodeInfoRequest()) is not None


def asked(**published):
    """A request at a controller that does not lead, and whose wire takes nothing so long."""
    known = Published()
    for name, value in ({"in_charge": False} | published).items():
        setattr(known, name, value)

    def call(*_):
        raise FrameError("too long")

    forwarder = Forwarder("c1", SimpleNamespace(call=call), known, lambda: 10.0)
    return forwarder.ask(Forwarded("c1/1", b"", 0, 0, ("", 0)), False)


def test_a_request_too_long_to_be_passed_on_is_told_apart_from_a_cluster_without_a_leader():
    with pytest.raises(TooLong):
        asked(leader="c2")


def asked_of(leader):
    """Who has answered a request at c1; `leader` is c2, c3 answers at once."""
    known = Published()
    known.in_charge, known.leader, known.members = False, "c2", Configuration(voters=("c1", "c2", "c3"))

    def call(whom, kind, payload, timeout_s, longer=None):
        if whom == "c2" and kind == STILL_THERE:
            return leader()
        if whom == "c2" and not all(longer() > 0 for _ in range(3)):
            raise PeerTimeout("no answer", sent=True)
        return msgspec.msgpack.encode(Answer(True, (whom.encode(), b"")))

    forwarder = Forwarder("c1", SimpleNamespace(call=call), known, lambda: 10.0)
    return forwarder.ask(Forwarded("c1/1", b"", 0, 0, ("", 0)), True).parts[0]


def test_a_slow_leader_is_waited_for_and_a_silent_or_deposed_one_is_not():
    def silent():
        raise PeerTimeout("no answer", sent=True)

    assert [asked_of(leader) for leader in (lambda: b"c2", silent, lambda: b"")] == [b"c2", b"c3", b"c3"]


@pytest.mark.parametrize("sent", [True, False])
def test_nobody_is_told_to_submit_again_while_his_first_attempt_may_be_carried_out(sent):
    known, signer = Published(), Signer(MungeKey(KEY), ALICE, ALICE)
    known.in_charge, known.leader, known.members = False, "c2", Configuration(voters=("c1", "c2", "c3"))
    busy = Service(
        surroundings({"decoder": SimpleNamespace(decode=lambda *_: None)}, authority=Authority(signer), config=Config())
    )

    def call(whom, kind, payload, *_):
        if whom == "c2":
            raise PeerTimeout("no answer", sent=sent)
        forwarded = decode(payload)
        exchange = busy.open(forwarded.data, forwarded.peer, forwarded)
        return msgspec.msgpack.encode(Answer(True, busy.failure(exchange, Overloaded("jobs", 56))))

    data = rpc.make_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, description("true"), NEWEST, signer, time.time())
    forwarder = Forwarder("c1", SimpleNamespace(call=call), known, lambda: 10.0)
    answer = forwarder.ask(Forwarded("c1/1", data[4:], ALICE, ALICE, ("", 0)), True)
    assert (answer.parts is None) is sent


SLOW_HOOK = """
import time

def job_submit(job, partitions, uid):
    with open({path!r}, "a") as file:
        file.write("asked ")
    time.sleep(2.5)
"""


@thorough_only
def test_a_submission_that_takes_the_leader_long_gets_through_another_controller_once(tmp_path):
    for name in NAMES:
        (tmp_path / name).mkdir()
        (tmp_path / name / "job_submit.py").write_text(SLOW_HOOK.format(path=str(tmp_path / "asked")))
    with Three(tmp_path, job_submit_plugins=["python"], raft_election_timeout=[1000, 2000]) as cluster:
        job_id = cluster.client("c2").submit("true", priority=0)
        assert list(cluster.controllers["c1"].system.env.published.cluster.jobs) == [job_id]
        assert (tmp_path / "asked").read_text() == "asked "


def test_nobody_waits_for_a_leader_where_no_majority_is_within_reach():
    began_s = time.monotonic()
    with pytest.raises(NobodyInCharge) as caught:
        asked(is_alone=True)
    assert not caught.value.begun and time.monotonic() - began_s < 1


@thorough_only
def test_the_console_of_any_controller_drains_and_without_a_majority_says_so_at_once(tmp_path):
    with Three(tmp_path, raft_election_timeout=[1000, 2000]) as cluster:
        system = cluster.controllers["c2"].system
        console, leader = namespace(system), cluster.controllers["c1"].system.env.published
        console["drain"]("backup")
        assert leader.cluster.closed.startswith("backup")
        console["resume"]()
        assert leader.cluster.closed is None
        with pytest.raises(ConsoleRefused, match="run the command on c1"):
            console["scheduler"].run_cycle()
        cluster.controllers["c2"].peering.peers.close()
        until(lambda: system.env.published.is_alone)
        began_s = time.monotonic()
        for call in (console["drain"], lambda: console["consensus"].remove_member("c3")):
            with pytest.raises(ConsoleRefused, match="there is no leader"):
                call()
        assert time.monotonic() - began_s < proposals.PATIENCE_S
        place = Place(cluster.controllers["c2"].config_path)
        assert any("is waiting for a majority" in str(finding) for finding in doctor.check(place))


def with_an_odd_key(place):
    """Three controllers, of which c3 has another key."""
    cluster, key = Three(place, raft_election_timeout=[1000, 2000]), place / "other.key"
    key.touch(0o600)
    key.write_bytes(KEY[::-1])
    path = give_the_other_key(cluster, "c3")
    cluster.controllers["c3"] = Application(load(path), path)
    return cluster


def give_the_other_key(cluster, name):
    path = cluster.controllers[name].config_path
    path.write_text(path.read_text().replace("/munge.key", "/other.key"))
    return path


@thorough_only
def test_a_controller_with_another_key_is_named_before_it_leads(tmp_path):
    with with_an_odd_key(tmp_path) as cluster:
        status = namespace(cluster.controllers["c1"].system)["consensus"].cluster_status
        until(lambda: [each["configuration"] for each in status()["members"]] == ["same", "same", "OTHER KEY"])
        until(lambda: "key of c3 differs from this controller's" in status().get("warning", ""))


@pytest.mark.parametrize(
    ("keys", "majority"), [("xyy", "bc"), ("xxy", ""), ("xyz", ""), ("xy?", ""), ("xyyx", ""), ("xyzyy", "bde")]
)
def test_a_controller_yields_only_to_a_majority_that_has_one_key(keys, majority):
    voters = "abcde"[: len(keys)]
    known = {name: key.encode() for name, key in zip(voters, keys, strict=True) if key != "?"}
    assert outvoting("a", known, voters) == list(majority)


@thorough_only
def test_a_controller_with_another_key_hands_over_also_while_one_of_the_majority_is_dead(tmp_path):
    with with_an_odd_key(tmp_path) as cluster:
        odd = cluster.controllers["c3"].system
        assert "will transfer leadership again" in namespace(odd)["consensus"].transfer_leadership("c3")
        until(lambda: cluster.leader("c3") in ("c1", "c2"))
        cluster.controllers.pop("c1").stop()
        until(lambda: cluster.leader("c3") == "c2", 20)
        term = cluster.term("c3")
        Members(odd).transfer("c3")
        until(lambda: cluster.leader("c3") == "c2" and cluster.term("c3") > term, 20)
        assert cluster.client("c2").submit("true", priority=0)


@thorough_only
def test_a_key_that_is_changed_one_by_one_counts_when_the_majority_has_it(tmp_path):
    with with_an_odd_key(tmp_path) as cluster:
        give_the_other_key(cluster, "c2")
        cluster.restart("c2")
        until(lambda: cluster.leader("c1") in ("c2", "c3"), 20)

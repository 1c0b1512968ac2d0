"""Controllers that have their members from their files alone."""

import shutil
import time

import pytest

from actors.net import founding
from actors.net.members import Members, Refused
from flurm import tls
from flurm.cli import start
from flurm.cli.waiting import what_for
from flurm.config import load
from flurm.raft import membership
from flurm.raft.effects import RejectReason
from tests.application.controllers import until
from tests.application.test_newcomer import flurm
from tests.application.three import NAMES, Three
from tests.thorough import thorough_only

CALM = {"raft_election_timeout": [500, 1000], "raft_heartbeat_interval": 100}


def status(three, name):
    return Members(three.controllers[name].system).status()


@thorough_only
def test_a_founder_that_is_restarted_with_only_itself_in_its_file_stays_a_member(tmp_path):
    with Three(tmp_path, **CALM) as three:
        three.controllers["c3"].stop()
        path = three.controllers["c3"].config_path
        path.write_text(
            path.read_text().partition("controllers =")[0] + 'controllers = [{ name = "c3", host = "127.0.0.3" }]\n'
        )
        three.start_again("c3")
        until(lambda: three.leader("c3") == "c1")
        assert three.controllers["c3"].system.env.published.members.voters == NAMES
        assert three.client("c3").submit("true", priority=0) + 1 == three.client("c1").submit("true", priority=0)


@thorough_only
def test_a_wrong_address_of_a_founder_is_mended_in_the_files(tmp_path, monkeypatch):
    monkeypatch.setattr(founding, "AGAIN_S", 0.1)
    three = Three(tmp_path, **CALM)
    paths = [each.config_path for each in three.controllers.values()]
    right = [path.read_text() for path in paths]
    try:
        for path, text in zip(paths[:2], right, strict=False):
            path.write_text(text.replace('host = "127.0.0.3" }', 'host = "127.0.0.9" }'))
        for name in NAMES:
            three.start_again(name)
        until(lambda: three.leader("c1") in ("c1", "c2"))
        time.sleep(1)
        assert not status(three, "c1").has_stored_members
        for name, path, text in zip(NAMES[:2], paths, right, strict=False):
            three.controllers[name].stop()
            path.write_text(text)
            three.start_again(name)
        until(lambda: all(status(three, name).has_stored_members for name in NAMES))
        assert status(three, "c1").configuration.addresses["c3"] == three.raft_address("c3")
    finally:
        three.__exit__()


@thorough_only
def test_a_founder_whose_file_has_it_elsewhere_is_told_how_to_move(tmp_path, monkeypatch):
    monkeypatch.setattr(start, "ELECTION_S", 0.5)
    with Three(tmp_path, **CALM) as three:
        three.controllers["c3"].stop()
        old, path, leaders = three.raft_address("c3"), *(three.controllers[each].config_path for each in ("c3", "c1"))
        path.write_text(path.read_text().replace("127.0.0.3", "127.0.0.9"))
        steps = ["cluster remove c3", f"cluster add c3 127.0.0.9:{three.raft_port}"]
        try:
            told = flurm("start", path).output
            assert f"knows this controller at {old}" in told and all(step in told for step in steps)
            assert (
                f"at {old}; to change its address, run `flurm cluster remove c3` first"
                in flurm(steps[1], leaders).output
            )
            assert [flurm(step, leaders).exit_code for step in steps] == [0, 0]
            until(lambda: flurm("status", path).exit_code == 0)
        finally:
            flurm("stop", path)


@thorough_only
def test_the_columns_of_the_members_keep_their_order_where_the_first_is_down(tmp_path):
    def heading():
        return flurm("cluster status", three.controllers["c2"].config_path).output.splitlines()[1].split()

    with Three(tmp_path, **CALM) as three:
        Members(three.controllers["c2"].system).take_over()
        before = heading()
        three.controllers["c1"].stop()
        assert heading() == before
        Members(three.controllers["c3"].system).take_over()
        assert heading() == [each for each in before if each not in ("MATCH", "PHASE")]


@thorough_only
def test_a_founder_that_is_added_is_said_to_be_told_only_where_it_is(tmp_path, monkeypatch):
    def refusal():
        with pytest.raises(Refused, match="c2 is already a member") as refused:
            Members(three.controllers["c1"].system).add("c2", three.raft_address("c2"))
        return str(refused.value).partition("added, ")[2]

    monkeypatch.setattr(founding.Founding, "look", lambda _: None)
    three = Three(tmp_path, **CALM)
    try:
        for name in NAMES:
            three.start_again(name)
        until(lambda: status(three, "c1").commit_index)  # a leader changes no members before its first commit
        with monkeypatch.context() as meanwhile:
            meanwhile.setattr(membership, "_refusal", lambda *_: (RejectReason.TRANSFERRING, ""))
            assert refusal() == "add it again in a moment"
        assert [refusal(), refusal()] == ["it is being notified now", ""]
        until(lambda: all(status(three, name).has_stored_members for name in NAMES))
    finally:
        three.__exit__()


@thorough_only
@pytest.mark.parametrize("trusts_them", [False, True], ids=["on both sides", "on the others' side"])
def test_a_member_with_a_certificate_of_another_authority_is_not_told_to_start_the_others(
    tmp_path, monkeypatch, trusts_them
):
    monkeypatch.setattr(start, "ELECTION_S", 0.5)
    with Three(tmp_path, **CALM) as three:
        three.controllers["c3"].stop()
        path, files = three.controllers["c3"].config_path, tmp_path / "c3/state/tls"
        theirs = (files / "ca.pem").read_text()
        shutil.rmtree(files)
        authority = tls.Authority.of(tls.new_authority("three", now_s=time.time(), days=99))
        tls.write(files, tls.Bundle.of_controller(authority, tls.issue(authority, "c3", now_s=time.time(), days=99)))
        (files / "ca.pem").write_text((files / "ca.pem").read_text() + theirs * trusts_them)
        try:
            flurm("start", path)
            until(lambda: "for TLS certificates that it and" in flurm("status", path).output)
            told = flurm("status", path).output
            assert "c1" in told and "start c1" not in told and "cluster add" not in told
        finally:
            flurm("stop", path)


def test_one_that_is_down_is_to_be_started_though_the_certificate_of_another_is_not_accepted():
    listed = [{"name": name, "host": f"127.0.0.{at}"} for at, name in enumerate(NAMES, 1)]
    config = load(None, overrides={"controllers": listed, "controller_name": "c1", "slurmctld_host": "127.0.0.1"})
    told = what_for({"waits_for": "a majority", "distrust": {"c3": "unknown authority"}}, config)
    assert "start c2, too" in told and "c3: unknown authority" in told

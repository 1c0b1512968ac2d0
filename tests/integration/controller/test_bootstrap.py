"""Bootstrap of controllers whose initial membership comes only from their configuration files."""

import shutil
import time

import pytest

from flurm import tls
from flurm.cli.cluster import start
from flurm.cli.cluster.startup_advice import describe_wait
from flurm.config import load
from flurm.controller.ha import bootstrap
from flurm.controller.ha.membership import Membership, MembershipChangeError
from flurm.raft import membership
from flurm.raft.effects import RejectReason
from tests.support.controller.command_line import invoke_flurm
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

RELAXED_TIMINGS = {"raft_election_timeout": [500, 1000], "raft_heartbeat_interval": 100}


def status(three, name):
    return Membership(three.controllers[name].system).status()


@thorough_only
def test_initial_member_stays_member_when_its_file_lists_only_itself(tmp_path):
    with ThreeControllers(tmp_path, **RELAXED_TIMINGS) as three:
        three.controllers["c3"].stop()
        path = three.controllers["c3"].config_path
        path.write_text(
            path.read_text().partition("controllers =")[0] + 'controllers = [{ name = "c3", host = "127.0.0.3" }]\n'
        )
        three.start_again("c3")
        wait_until(lambda: three.leader("c3") == "c1")
        assert three.controllers["c3"].system.env.published.members.voters == NAMES
        assert three.client("c3").submit("true", priority=0) + 1 == three.client("c1").submit("true", priority=0)


@thorough_only
def test_wrong_initial_address_can_be_fixed_in_config_files(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap, "RETRY_DELAY_S", 0.1)
    three = ThreeControllers(tmp_path, **RELAXED_TIMINGS)
    paths = [member.config_path for member in three.controllers.values()]
    originals = [path.read_text() for path in paths]
    try:
        for path, text in zip(paths[:2], originals, strict=False):
            path.write_text(text.replace('host = "127.0.0.3" }', 'host = "127.0.0.9" }'))
        for name in NAMES:
            three.start_again(name)
        wait_until(lambda: three.leader("c1") in ("c1", "c2"))
        time.sleep(1)
        assert not status(three, "c1").has_stored_members
        for name, path, text in zip(NAMES[:2], paths, originals, strict=False):
            three.controllers[name].stop()
            path.write_text(text)
            three.start_again(name)
        wait_until(lambda: all(status(three, name).has_stored_members for name in NAMES))
        assert status(three, "c1").configuration.addresses["c3"] == three.raft_address("c3")
    finally:
        three.__exit__()


@thorough_only
def test_member_with_changed_address_is_shown_how_to_move(tmp_path, monkeypatch):
    monkeypatch.setattr(start, "ELECTION_WAIT_S", 0.5)
    with ThreeControllers(tmp_path, **RELAXED_TIMINGS) as three:
        three.controllers["c3"].stop()
        old, path, leader_config = (
            three.raft_address("c3"),
            *(three.controllers[member].config_path for member in ("c3", "c1")),
        )
        path.write_text(path.read_text().replace("127.0.0.3", "127.0.0.9"))
        steps = ["cluster remove c3", f"cluster add c3 127.0.0.9:{three.raft_port}"]
        try:
            output = invoke_flurm("start", path).output
            assert f"knows this controller at {old}" in output and all(step in output for step in steps)
            assert (
                f"at {old}; to change its address, run `flurm cluster remove c3` first"
                in invoke_flurm(steps[1], leader_config).output
            )
            assert [invoke_flurm(step, leader_config).exit_code for step in steps] == [0, 0]
            wait_until(lambda: invoke_flurm("status", path).exit_code == 0)
        finally:
            invoke_flurm("stop", path)


@thorough_only
def test_cluster_status_keeps_column_order_when_first_member_is_down(tmp_path):
    def heading():
        return invoke_flurm("cluster status", three.controllers["c2"].config_path).output.splitlines()[1].split()

    with ThreeControllers(tmp_path, **RELAXED_TIMINGS) as three:
        Membership(three.controllers["c2"].system).take_over()
        before = heading()
        three.controllers["c1"].stop()
        assert heading() == before
        Membership(three.controllers["c3"].system).take_over()
        assert heading() == [column for column in before if column not in ("MATCH", "PHASE")]


@thorough_only
def test_adding_initial_member_reports_notification_only_when_sent(tmp_path, monkeypatch):
    def add_error_hint():
        with pytest.raises(MembershipChangeError, match="c2 is already a member") as excinfo:
            Membership(three.controllers["c1"].system).add("c2", three.raft_address("c2"))
        return str(excinfo.value).partition("added, ")[2]

    monkeypatch.setattr(bootstrap.MembershipBootstrap, "tick", lambda _: None)
    three = ThreeControllers(tmp_path, **RELAXED_TIMINGS)
    try:
        for name in NAMES:
            three.start_again(name)
        wait_until(lambda: status(three, "c1").commit_index)  # a leader must commit before it changes membership
        with monkeypatch.context() as patch:
            patch.setattr(membership, "_check_request", lambda *_: (RejectReason.TRANSFERRING, ""))
            assert add_error_hint() == "add it again in a moment"
        assert [add_error_hint(), add_error_hint()] == ["it is being notified now", ""]
        wait_until(lambda: all(status(three, name).has_stored_members for name in NAMES))
    finally:
        three.__exit__()


@thorough_only
@pytest.mark.parametrize("trusts_cluster_ca", [False, True], ids=["on both sides", "on the others' side"])
def test_certificate_from_other_ca_is_not_reported_as_members_down(tmp_path, monkeypatch, trusts_cluster_ca):
    monkeypatch.setattr(start, "ELECTION_WAIT_S", 0.5)
    with ThreeControllers(tmp_path, **RELAXED_TIMINGS) as three:
        three.controllers["c3"].stop()
        path, tls_dir = three.controllers["c3"].config_path, tmp_path / "c3/state/tls"
        cluster_ca = (tls_dir / "ca.pem").read_text()
        shutil.rmtree(tls_dir)
        authority = tls.CertificateAuthority.from_issued(tls.new_authority("three", now_s=time.time(), days=99))
        tls.write_bundle(
            tls_dir,
            tls.CertificateBundle.for_controller(authority, tls.issue(authority, "c3", now_s=time.time(), days=99)),
        )
        (tls_dir / "ca.pem").write_text((tls_dir / "ca.pem").read_text() + cluster_ca * trusts_cluster_ca)
        try:
            invoke_flurm("start", path)
            wait_until(lambda: "for TLS certificates that it and" in invoke_flurm("status", path).output)
            output = invoke_flurm("status", path).output
            assert "c1" in output and "start c1" not in output and "cluster add" not in output
        finally:
            invoke_flurm("stop", path)


def test_advice_names_both_down_member_and_untrusted_certificate():
    controllers = [{"name": name, "host": f"127.0.0.{number}"} for number, name in enumerate(NAMES, 1)]
    config = load(None, overrides={"controllers": controllers, "controller_name": "c1", "slurmctld_host": "127.0.0.1"})
    advice = describe_wait({"waits_for": "a majority", "distrust": {"c3": "unknown authority"}}, config)
    assert "start c2, too" in advice and "c3: unknown authority" in advice

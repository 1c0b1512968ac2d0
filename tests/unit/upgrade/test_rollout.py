"""The order in which hosts switch to a package, and what the leader tells them."""

import random
from types import SimpleNamespace

import pytest
from immutables import Map

from flurm.controller.join.messages import UpgradeReport
from flurm.controller.join.rollout import RolloutService
from flurm.core import commands, snapshot
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.nodes.rollout import Attendance, conclude, is_in_force, next_progress, rollback_of
from flurm.core.records.cluster import EnrolledHost
from flurm.core.records.rollout import HostProgress, Package, Rollout, Stage
from flurm.storage.state import referenced_blobs
from tests.support.core.world import EMPTY_CLUSTER

OLD = Package("flurm-1.0.tar.gz", "a" * 64, ("1" * 64,))
NEW = Package("flurm-1.1-cp315-cp315-linux_x86_64.whl", "b" * 64, ("2" * 64,))
UPGRADE = Rollout("id", NEW, 120, 8, OLD)
CONTROLLERS, NODES = {"c1", "c2", "c3"}, {"n1", "n2"}
ALL_UP = Attendance(CONTROLLERS | NODES, CONTROLLERS, "c2")
NEXT_STAGE = {Stage.INSTALLING: Stage.INSTALLED, Stage.SWITCHING: Stage.RUNNING}


def run(rollout, up, seed, failing=()):
    """Let random hosts report until the rollout ends. Return what it becomes, and the order of their turns."""
    choose, turns = random.Random(seed), []
    reports = dict.fromkeys(up.hosts, HostProgress())
    while (concluded := conclude(rollout, up)) is None or choose.random() < 0.8:
        host = choose.choice(sorted(up.hosts))
        progress = next_progress(rollout, host, reports[host], up)
        if progress.stage is Stage.SWITCHING and host not in turns:
            assert all(rollout.hosts[other].stage is not Stage.INSTALLING for other in up.hosts - {host})
            turns.append(host)
        rollout = rollout.with_(hosts=rollout.hosts.set(host, progress))
        switching = {name for name, now in rollout.hosts.items() if now == HostProgress(Stage.SWITCHING)}
        assert len(switching & up.controllers) <= 1
        if progress.stage in NEXT_STAGE and not progress.error and choose.random() < 0.4:
            has_failed = (host, progress.stage) in failing
            reports[host] = progress.with_(error="broken") if has_failed else HostProgress(NEXT_STAGE[progress.stage])
    return concluded, turns


@pytest.mark.parametrize("seed", range(20))
def test_followers_switch_first_then_the_leader_then_the_nodes(seed):
    done, turns = run(UPGRADE, ALL_UP, seed)
    assert done.is_done and (set(turns[:2]), turns[2], set(turns[3:])) == ({"c1", "c3"}, "c2", NODES)


@pytest.mark.parametrize("seed", range(20))
def test_rollback_takes_the_nodes_first_and_continues_after_a_failure(seed):
    done, turns = run(rollback_of(UPGRADE), ALL_UP, seed, [("n1", Stage.SWITCHING)])
    assert done.is_done and done.package == OLD and (set(turns[:2]), turns[4]) == (NODES, "c2")


@pytest.mark.parametrize("seed", range(20))
def test_no_daemon_changes_if_one_host_cannot_install(seed):
    rollback, turns = run(UPGRADE, ALL_UP, seed, [("n2", Stage.INSTALLING)])
    assert (turns, rollback.undoes, rollback.failure) == ([], "1.1+bbbbbbbb", "n2: broken")


@pytest.mark.parametrize("seed", range(20))
def test_no_host_switches_after_a_controller_has_failed(seed):
    rollback, turns = run(UPGRADE, ALL_UP, seed, [("c1", Stage.SWITCHING)])
    assert turns[-1] == "c1" and rollback.package == OLD and not rollback.is_done


def test_host_that_was_off_switches_when_it_returns():
    done, turns = run(UPGRADE, Attendance({"c2", "c3", "n1"}, {"c2", "c3"}, "c2"), seed=1)
    assert turns == ["c3", "c2", "n1"]
    assert next_progress(done, "c1", HostProgress(Stage.INSTALLED), ALL_UP) == HostProgress(Stage.SWITCHING)


def test_late_host_repeats_a_failed_installation_but_not_a_failed_switch():
    failed = {"n1": HostProgress(Stage.INSTALLING, "no index"), "n2": HostProgress(Stage.SWITCHING, "crash")}
    done = UPGRADE.with_(is_done=True, hosts=Map(failed))
    assert conclude(done, ALL_UP) is None
    assert [next_progress(done, host, HostProgress(), ALL_UP) for host in failed] == [HostProgress(), failed["n2"]]


def test_release_that_was_installed_by_hand_ends_the_catching_up():
    done = UPGRADE.with_(is_done=True)
    assert is_in_force(done, NEW.release) and not is_in_force(done, "2.0")


def test_state_keeps_the_rollout_and_its_packages():
    cluster = apply(EMPTY_CLUSTER, commands.SetRollout(UPGRADE, "", now_s=1)).cluster
    report = commands.SetHostProgress("id", "n1", HostProgress(Stage.RUNNING), now_s=2)
    cluster = apply(cluster, commands.decode(commands.encode(report))).cluster

    assert snapshot.load(snapshot.dump(cluster)).rollout == UPGRADE.with_(hosts=Map(n1=report.progress))
    assert set(referenced_blobs(cluster)) == {*OLD.chunks, *NEW.chunks}
    for stale in (commands.SetRollout(UPGRADE, "", now_s=3), report.with_(rollout_id="earlier")):
        assert isinstance(apply(cluster, stale).reply, Rejected)


def test_host_gets_the_package_but_no_other_blob():
    blobs = {NEW.chunks[0]: b"package", "3" * 64: b"a user's script"}
    published = SimpleNamespace(cluster=EMPTY_CLUSTER.with_(rollout=UPGRADE))
    service = RolloutService(SimpleNamespace(published=published, store=SimpleNamespace(blobs=blobs)), None)
    host = EnrolledHost("node", "n1", "10.0.0.1", 0, b"", "")

    responses = [service.handle(host, UpgradeReport(chunk=digest), [host], "1.0") for digest in blobs]

    assert [(response.chunk, bool(response.error)) for response in responses] == [(b"package", False), (b"", True)]


def test_chunk_of_a_package_stays_out_of_the_replicated_state():
    outcome = apply(EMPTY_CLUSTER, commands.StorePackageChunk({"1" * 64: b"contents of the wheel"}, now_s=0))
    assert not isinstance(outcome.reply, Rejected) and b"contents" not in bytes(snapshot.dump(outcome.cluster))

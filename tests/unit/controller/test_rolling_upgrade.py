"""The order in which a rolling upgrade switches controllers, and its handling of failures."""

import contextlib

import click
import pytest

from flurm.cli import control
from flurm.cli.common import NoResponseError
from flurm.cli.upgrades import upgrade
from flurm.cli.upgrades.rolling_upgrade import MemberError, RollingUpgrade, RollingUpgradeError
from flurm.upgrade.requests import NODE_RETRY
from protocol import admin_requests as admin


class FakeCluster:
    """Three fake controllers. `broken` fails to upgrade; `slow` needs several polls to catch up."""

    def __init__(self, leader="c1", broken=None, slow=None, digests=None, newest=1):
        self.leader, self.broken, self.slow = leader, broken, slow
        self.releases = dict.fromkeys(("c1", "c2", "c3"), "1.0")
        self.previous_releases = dict.fromkeys(self.releases, "")
        self.digests = digests or {}
        self.newest = newest
        self.silent = set()
        self.lagging_polls = 3
        self.actions = []

    def status(self):
        rows = []
        for name, release in self.releases.items():
            newest = self.newest if release == "2.0" else 1
            row = {"member": name, "release": release, "machine": f"1-{newest}", "applied": 100}
            if name == self.slow and release == "2.0" and self.lagging_polls:
                self.lagging_polls -= 1
                row["applied"] = 50
            rows.append({"member": name, "release": "?", "machine": "?"} if name in self.silent else row)
        active_version = self.newest if set(self.releases.values()) == {"2.0"} else 1
        return {"leader": self.leader, "machine_version": active_version, "members": rows}

    def run(self, member, action, location=""):
        if action == "check":
            return f"2.0 ({self.digests.get(member, 'aa')})"
        if action == "before":
            return self.previous_releases[member]
        self.actions.append((action, member, self.leader))
        if member == self.broken and action == "upgrade":
            raise MemberError(f"{member}: code_change failed")
        if action == "rollback" and not self.previous_releases[member]:
            raise MemberError(f"{member}: there is no release before")
        self.previous_releases[member] = self.releases[member] if action == "upgrade" else ""
        self.releases[member] = "2.0" if action == "upgrade" else "1.0"
        return f"release {self.releases[member]} runs"

    def transfer(self, to):
        self.leader = to
        return f"{to} leads"


def make_upgrader(cluster):
    """Return an upgrader with a virtual clock, and the list that collects its messages."""
    messages = []
    clock = iter(range(10_000))
    return RollingUpgrade(cluster, messages.append, sleep=lambda _: None, now_s=lambda: next(clock)), messages


def test_followers_upgrade_first_and_leader_last_after_stepping_down():
    cluster = FakeCluster(leader="c2", newest=2)
    upgrader, messages = make_upgrader(cluster)
    upgrader.upgrade("2.0")
    assert cluster.actions == [("upgrade", "c1", "c2"), ("upgrade", "c3", "c2"), ("upgrade", "c2", "c1")]
    assert messages[-1] == "state machine: version 2 is active"
    assert "c1 leads" in messages


def test_next_member_waits_until_previous_has_caught_up():
    cluster = FakeCluster(slow="c2")
    upgrader, messages = make_upgrader(cluster)
    upgrader.upgrade("2.0")
    assert cluster.lagging_polls == 0
    assert messages.index("c2: has caught up with the Raft log (entry 100)") < messages.index("c3: release 2.0 runs")


@pytest.mark.parametrize(("broken", "rolled_back"), [("c2", []), ("c3", ["c2"]), ("c1", ["c3", "c2"])])
def test_failure_rolls_back_upgraded_members(broken, rolled_back):
    cluster = FakeCluster(broken=broken)
    upgrader, _ = make_upgrader(cluster)
    with pytest.raises(
        RollingUpgradeError, match=f"{broken}: code_change failed; all reachable controllers run the prev"
    ):
        upgrader.upgrade("2.0")
    assert [member for action, member, _ in cluster.actions if action == "rollback"] == rolled_back
    assert set(cluster.releases.values()) == {"1.0"}


def test_member_that_never_catches_up_causes_full_rollback():
    cluster = FakeCluster(slow="c3")
    cluster.lagging_polls = 10_000
    upgrader, _ = make_upgrader(cluster)
    with pytest.raises(
        RollingUpgradeError,
        match="c3 did not catch up with the Raft log: it has applied entry 50 after 30 s, expected 100",
    ):
        upgrader.upgrade("2.0")
    assert set(cluster.releases.values()) == {"1.0"}


def test_upgrade_does_not_start_with_differing_release_or_silent_member():
    for cluster in (FakeCluster(digests={"c3": "bb"}), FakeCluster()):
        cluster.silent = set() if cluster.digests else {"c3"}
        upgrader, _ = make_upgrader(cluster)
        with pytest.raises(RollingUpgradeError, match=r"release files differ|c3 does not answer"):
            upgrader.upgrade("2.0")
        assert cluster.actions == []


def test_rollback_also_switches_leader_last():
    cluster = FakeCluster()
    make_upgrader(cluster)[0].upgrade("2.0")
    cluster.actions.clear()
    make_upgrader(cluster)[0].rollback()
    assert [(action, member) for action, member, _ in cluster.actions] == [
        ("rollback", "c1"), ("rollback", "c3"), ("rollback", "c2"),
    ]  # fmt: skip
    assert set(cluster.releases.values()) == {"1.0"}


def upgraded_and_restarted(member, installed):
    cluster = FakeCluster()
    make_upgrader(cluster)[0].upgrade("2.0")
    cluster.releases[member], cluster.previous_releases[member] = installed, ""
    cluster.actions.clear()
    return cluster


@pytest.mark.parametrize("member", ["c1", "c2", "c3"])
def test_rollback_skips_member_restarted_on_old_release(member):
    cluster = upgraded_and_restarted(member, "1.0")
    make_upgrader(cluster)[0].rollback()
    assert set(cluster.releases.values()) == {"1.0"}
    assert all(target not in (member, leader) for _, target, leader in cluster.actions)


@pytest.mark.parametrize("member", ["c1", "c2"])
def test_upgrade_switches_only_member_restarted_on_old_release(member):
    cluster = upgraded_and_restarted(member, "1.0")
    make_upgrader(cluster)[0].upgrade("2.0")
    assert [(target, target == leader) for _, target, leader in cluster.actions] == [(member, False)]
    with pytest.raises(RollingUpgradeError, match=r"release 2\.0 is already running"):
        make_upgrader(cluster)[0].upgrade("2.0")


def test_rollback_is_rejected_if_member_was_restarted_on_new_release():
    cluster = upgraded_and_restarted("c3", "2.0")
    with pytest.raises(
        RollingUpgradeError, match=r"c3 \(runs 2.0\) cannot roll back .* Install 1.0 on that controller"
    ):
        make_upgrader(cluster)[0].rollback()
    assert cluster.actions == []


def test_interrupted_upgrade_prints_advice_and_can_be_repeated():
    class InterruptedCluster(FakeCluster):
        def run(self, member, action, location=""):
            if (member, action) == ("c3", "upgrade"):
                raise KeyboardInterrupt
            if action == "check" and self.actions:
                self.releases["c3"] = "2.0"
            return super().run(member, action, location)

    cluster = InterruptedCluster()
    upgrader, messages = make_upgrader(cluster)
    with pytest.raises(KeyboardInterrupt):
        upgrader.upgrade("2.0")
    assert "Repeat the command, or roll back" in messages[-1]
    upgrader, messages = make_upgrader(cluster)
    with contextlib.suppress(KeyboardInterrupt):
        upgrader.upgrade("2.0")
    assert set(cluster.releases.values()) == {"2.0"}


@pytest.mark.parametrize("error", ["c3: nobody there", "nobody there"])
def test_error_names_failing_member_once(monkeypatch, error):
    monkeypatch.setattr(control, "control_request", lambda *_, **__: {"error": error})
    with pytest.raises(MemberError, match=r"^c3: nobody there$"):
        upgrade._ControlSocketClient(None).run("c3", "check")


def make_console_client(monkeypatch, cluster):
    """Return the command's own cluster client, with its requests served by `cluster`."""

    def ask(_config, request):
        try:
            match request:
                case admin.GetClusterStatus():
                    return cluster.status()
                case admin.TransferLeadership(to):
                    return cluster.transfer(to)
                case admin.RunUpgradeStep(member, what, where):
                    return cluster.run(member, what, where)
        except TimeoutError as error:
            raise click.ClickException(str(error)) from error
        raise AssertionError(request)

    monkeypatch.setattr(upgrade, "ask", ask)
    return upgrade._ControlSocketClient(None)


class TimingOutCluster(FakeCluster):
    """A cluster in which the upgrade of c3 times out, and completes after `polls` status requests."""

    def __init__(self, polls, error):
        super().__init__()
        self.polls, self.error, self.is_pending = polls, error, False

    def run(self, member, action, location=""):
        if (member, action) == ("c3", "upgrade"):
            self.is_pending = True
            raise self.error
        return super().run(member, action, location)

    def status(self):
        self.polls -= self.is_pending
        if self.is_pending and self.polls == 0:
            self.is_pending = False
            super().run("c3", "upgrade")
        return super().status()


TIMEOUTS = [TimeoutError("no result in 60 s"), NoResponseError("the controller has not answered in time")]


@pytest.mark.parametrize("error", TIMEOUTS)
def test_upgrade_continues_when_a_controller_finishes_after_the_timeout(monkeypatch, error):
    cluster = TimingOutCluster(5, error)
    make_upgrader(make_console_client(monkeypatch, cluster))[0].upgrade("2.0")
    assert set(cluster.releases.values()) == {"2.0"}


@pytest.mark.parametrize("error", TIMEOUTS)
def test_full_rollback_is_not_reported_while_an_upgrade_may_still_finish(monkeypatch, error):
    cluster = TimingOutCluster(10_000, error)
    with pytest.raises(RollingUpgradeError, match=r"rollback is incomplete: c3 may still switch to release 2\.0"):
        make_upgrader(make_console_client(monkeypatch, cluster))[0].upgrade("2.0")
    assert set(cluster.releases.values()) == {"1.0"}


def test_controller_that_fails_after_switching_is_rolled_back_too():
    class FailingLate(FakeCluster):
        def run(self, member, action, location=""):
            reply = super().run(member, action, location)
            if (member, action) == ("c3", "upgrade"):
                raise MemberError("c3: failed after the switch")
            return reply

    cluster = FailingLate()
    with pytest.raises(RollingUpgradeError):
        make_upgrader(cluster)[0].upgrade("2.0")
    assert set(cluster.releases.values()) == {"1.0"}


def test_repeated_upgrade_includes_member_whose_embedded_node_failed():
    class IncompleteCluster(FakeCluster):
        def run(self, member, action, location=""):
            return super().run(member, action, location) + f"\n{NODE_RETRY}" * (member == "c2")

    cluster = IncompleteCluster()
    cluster.releases = dict.fromkeys(cluster.releases, "2.0")
    make_upgrader(cluster)[0].upgrade("2.0")
    assert cluster.actions == [("upgrade", "c2", "c1")]

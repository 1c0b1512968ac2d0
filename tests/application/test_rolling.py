"""In which order the controllers of a cluster change over to another release, and what happens when one fails."""

from __future__ import annotations

import contextlib
from types import SimpleNamespace

import pytest

from flurm.cli import upgrade
from flurm.cli.common import NoAnswer
from flurm.cli.rolling import MemberFailed, Rolling, RollingFailed


class Fake:
    """Three controllers; `broken` fails to do what it is asked, `slow` takes some looks to catch up."""

    def __init__(self, leader="c1", broken=None, slow=None, digests=None, newest=1):
        self.leader, self.broken, self.slow = leader, broken, slow
        self.releases = dict.fromkeys(("c1", "c2", "c3"), "1.0")
        self.before = dict.fromkeys(self.releases, "")
        self.digests = digests or {}
        self.newest = newest
        self.silent = set()
        self.behind = 3
        self.did = []

    def status(self):
        rows = []
        for name, release in self.releases.items():
            newest = self.newest if release == "2.0" else 1
            row = {"member": name, "release": release, "machine": f"1-{newest}", "applied": 100}
            if name == self.slow and release == "2.0" and self.behind:
                self.behind -= 1
                row["applied"] = 50
            rows.append({"member": name, "release": "?", "machine": "?"} if name in self.silent else row)
        in_force = self.newest if set(self.releases.values()) == {"2.0"} else 1
        return {"leader": self.leader, "machine_version": in_force, "members": rows}

    def run(self, member, what, where=""):
        if what == "check":
            return f"2.0 ({self.digests.get(member, 'aa')})"
        if what == "before":
            return self.before[member]
        self.did.append((what, member, self.leader))
        if member == self.broken and what == "upgrade":
            raise MemberFailed(f"{member}: code_change failed")
        if what == "rollback" and not self.before[member]:
            raise MemberFailed(f"{member}: there is no release before")
        self.before[member] = self.releases[member] if what == "upgrade" else ""
        self.releases[member] = "2.0" if what == "upgrade" else "1.0"
        return f"release {self.releases[member]} runs"

    def transfer(self, to):
        self.leader = to
        return f"{to} leads"


def rolling(cluster):
    said = []
    clock = iter(range(10_000))
    return Rolling(cluster, said.append, sleep=lambda _: None, now_s=lambda: next(clock)), said


def test_followers_go_first_and_the_leader_last_when_it_leads_no_more():
    cluster = Fake(leader="c2", newest=2)
    run, said = rolling(cluster)
    run.upgrade("2.0")
    assert cluster.did == [("upgrade", "c1", "c2"), ("upgrade", "c3", "c2"), ("upgrade", "c2", "c1")]
    assert said[-1] == "state machine: version 2 is active"
    assert "c1 leads" in said


def test_the_next_one_waits_until_the_one_before_has_caught_up():
    cluster = Fake(slow="c2")
    run, said = rolling(cluster)
    run.upgrade("2.0")
    assert cluster.behind == 0
    assert said.index("c2: has caught up with the Raft log (entry 100)") < said.index("c3: release 2.0 runs")


@pytest.mark.parametrize(("broken", "undone"), [("c2", []), ("c3", ["c2"]), ("c1", ["c3", "c2"])])
def test_when_one_fails_those_that_changed_over_go_back(broken, undone):
    cluster = Fake(broken=broken)
    run, _ = rolling(cluster)
    with pytest.raises(RollingFailed, match=f"{broken}: code_change failed; all reachable controllers run the prev"):
        run.upgrade("2.0")
    assert [member for what, member, _ in cluster.did if what == "rollback"] == undone
    assert set(cluster.releases.values()) == {"1.0"}


def test_one_that_never_catches_up_takes_all_back():
    cluster = Fake(slow="c3")
    cluster.behind = 10_000
    run, _ = rolling(cluster)
    with pytest.raises(
        RollingFailed, match="c3 did not catch up with the Raft log: it has applied entry 50 after 30 s, expected 100"
    ):
        run.upgrade("2.0")
    assert set(cluster.releases.values()) == {"1.0"}


def test_nothing_is_begun_where_the_release_is_not_the_same_everywhere_or_one_is_silent():
    for cluster in (Fake(digests={"c3": "bb"}), Fake()):
        cluster.silent = set() if cluster.digests else {"c3"}
        run, _ = rolling(cluster)
        with pytest.raises(RollingFailed, match=r"release files differ|c3 does not answer"):
            run.upgrade("2.0")
        assert cluster.did == []


def test_back_goes_the_same_way():
    cluster = Fake()
    rolling(cluster)[0].upgrade("2.0")
    cluster.did.clear()
    rolling(cluster)[0].rollback()
    assert [(what, member) for what, member, _ in cluster.did] == [
        ("rollback", "c1"), ("rollback", "c3"), ("rollback", "c2"),
    ]  # fmt: skip
    assert set(cluster.releases.values()) == {"1.0"}


def upgraded_and_restarted(member, installed):
    cluster = Fake()
    rolling(cluster)[0].upgrade("2.0")
    cluster.releases[member], cluster.before[member] = installed, ""
    cluster.did.clear()
    return cluster


@pytest.mark.parametrize("member", ["c1", "c2", "c3"])
def test_one_that_was_restarted_on_the_release_before_is_left_out_on_the_way_back(member):
    cluster = upgraded_and_restarted(member, "1.0")
    rolling(cluster)[0].rollback()
    assert set(cluster.releases.values()) == {"1.0"}
    assert all(who not in (member, leader) for _, who, leader in cluster.did)


@pytest.mark.parametrize("member", ["c1", "c2"])
def test_one_that_was_restarted_on_the_release_before_is_brought_up_to_the_others(member):
    cluster = upgraded_and_restarted(member, "1.0")
    rolling(cluster)[0].upgrade("2.0")
    assert [(who, who == leader) for _, who, leader in cluster.did] == [(member, False)]
    with pytest.raises(RollingFailed, match=r"release 2\.0 is already running"):
        rolling(cluster)[0].upgrade("2.0")


def test_none_goes_back_where_one_was_restarted_on_the_new_release():
    cluster = upgraded_and_restarted("c3", "2.0")
    with pytest.raises(RollingFailed, match=r"c3 \(runs 2.0\) cannot roll back .* Install 1.0 on that controller"):
        rolling(cluster)[0].rollback()
    assert cluster.did == []


def test_ctrl_c_says_how_to_go_on_and_a_second_try_heeds_the_step_that_ended_meanwhile():
    class Interrupted(Fake):
        def run(self, member, what, where=""):
            if (member, what) == ("c3", "upgrade"):
                raise KeyboardInterrupt
            if what == "check" and self.did:
                self.releases["c3"] = "2.0"
            return super().run(member, what, where)

    cluster = Interrupted()
    run, said = rolling(cluster)
    with pytest.raises(KeyboardInterrupt):
        run.upgrade("2.0")
    assert "Repeat the command, or roll back" in said[-1]
    run, said = rolling(cluster)
    with contextlib.suppress(KeyboardInterrupt):
        run.upgrade("2.0")
    assert set(cluster.releases.values()) == {"2.0"}


@pytest.mark.parametrize("said", ["c3: nobody there", "nobody there"])
def test_a_member_that_fails_is_named_once(monkeypatch, said):
    monkeypatch.setattr(upgrade, "evaluate", lambda *_, **__: {"error": said})
    with pytest.raises(MemberFailed, match=r"^c3: nobody there$"):
        upgrade._Running(None).run("c3", "check")


def through_console(monkeypatch, cluster):
    """Return the command's own cluster client, with its console expressions evaluated against `cluster`."""
    names = {
        "fleet": cluster,
        "consensus": SimpleNamespace(cluster_status=cluster.status, transfer_leadership=cluster.transfer),
    }

    def evaluate(_config, source, **_):
        try:
            return {"error": None, "value": eval(source, names)}
        except TimeoutError as error:
            return {"error": str(error)}

    monkeypatch.setattr(upgrade, "evaluate", evaluate)
    return upgrade._Running(None)


class TimingOut(Fake):
    """A cluster in which the upgrade of c3 times out, and completes after `polls` status requests."""

    def __init__(self, polls, error):
        super().__init__()
        self.polls, self.error, self.is_pending = polls, error, False

    def run(self, member, what, where=""):
        if (member, what) == ("c3", "upgrade"):
            self.is_pending = True
            raise self.error
        return super().run(member, what, where)

    def status(self):
        self.polls -= self.is_pending
        if self.is_pending and self.polls == 0:
            self.is_pending = False
            super().run("c3", "upgrade")
        return super().status()


TIMEOUTS = [TimeoutError("no result in 60 s"), NoAnswer("the controller has not answered in time")]


@pytest.mark.parametrize("error", TIMEOUTS)
def test_upgrade_continues_when_a_controller_finishes_after_the_timeout(monkeypatch, error):
    cluster = TimingOut(5, error)
    rolling(through_console(monkeypatch, cluster))[0].upgrade("2.0")
    assert set(cluster.releases.values()) == {"2.0"}


@pytest.mark.parametrize("error", TIMEOUTS)
def test_full_rollback_is_not_reported_while_an_upgrade_may_still_finish(monkeypatch, error):
    cluster = TimingOut(10_000, error)
    with pytest.raises(RollingFailed, match=r"rollback is incomplete: c3 may still switch to release 2\.0"):
        rolling(through_console(monkeypatch, cluster))[0].upgrade("2.0")
    assert set(cluster.releases.values()) == {"1.0"}


def test_controller_that_fails_after_switching_is_rolled_back_too():
    class FailingLate(Fake):
        def run(self, member, what, where=""):
            reply = super().run(member, what, where)
            if (member, what) == ("c3", "upgrade"):
                raise MemberFailed("c3: failed after the switch")
            return reply

    cluster = FailingLate()
    with pytest.raises(RollingFailed):
        rolling(cluster)[0].upgrade("2.0")
    assert set(cluster.releases.values()) == {"1.0"}

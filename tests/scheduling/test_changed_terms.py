"""An administrator changes accounts, QOS and limits under a job that waits: an update is judged by what it changes."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.policy.terms import DENY_LIMIT, NO_DECAY, REQ_RESV
from flurm.core.records.enums import Refusal
from flurm.core.records.registry import CPU, Association, WcKey
from flurm.core.records.reservations import Wish
from protocol.constants import MessageType
from protocol.messages import JobDescription
from tests.core.world import ALICE, BOB
from tests.scheduling.site import Site

SHUT = ("PartitionName=a Nodes=n1 State=DOWN", "PartitionName=b Nodes=n2 State=DOWN")
ENFORCED = "AccountingStorageEnforce=associations,qos,limits"


def refusal(site, job, by=ALICE, **changes):
    reply = site.do(c.UpdateJob(by, Target(job), changes, now_s=site.now_s))
    return reply.code if isinstance(reply, Rejected) else None


def change_partition(site, name, **fields):
    changed = site.cluster.partitions[name].with_(**fields)
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.set(name, changed))


def job_that_has_lost_b(*partitions):
    site = Site(ENFORCED, *partitions)
    site.qos("high")
    site.rows(*(Association("here", "physics", "bob", name, id=id_) for id_, name in enumerate("ab", 10)))
    job = site.run(user=BOB, account="physics", partitions=("a", "b"))
    site.rows(site.cluster.registry.association("here", "physics", "bob", "b").with_(deleted=True))
    return site, job


def test_it_needs_an_association_in_each_partition_only_for_other_terms():
    site, job = job_that_has_lost_b(*SHUT)
    assert refusal(site, job, BOB, time_limit_min=5) is None
    assert refusal(site, job, BOB, wckey="film") is None
    assert refusal(site, job, BOB, qos="high") is Refusal.INVALID_ACCOUNT
    assert refusal(site, job, BOB, qos="high", partitions=("a",)) is None
    assert refusal(site, job, BOB, partitions=("a", "b")) is Refusal.INVALID_ACCOUNT


def test_a_job_that_runs_needs_none_where_it_might_have_run():
    site, job = job_that_has_lost_b("PartitionName=a Nodes=n1", SHUT[1])
    assert refusal(site, job, 0, qos="high") is None


@pytest.mark.parametrize(
    "change",
    [
        lambda site: site.rows(site.cluster.registry.association("here", "physics", "alice").with_(qos=("1",))),
        lambda site: site.rows(site.cluster.registry.qos["high"].with_(flags=REQ_RESV)),
        lambda site: change_partition(site, "a", allow_accounts="arts"),
        lambda site: change_partition(site, "a", requires_reservation=True),
    ],
)
def test_a_job_that_would_be_refused_by_now_can_be_made_shorter(change):
    site = Site(ENFORCED, *SHUT)
    site.qos("high")
    job = site.run(partition="a", qos="high")
    change(site)
    assert isinstance(site.submit(partition="a", qos="high"), Refusal)
    assert refusal(site, job, time_limit_min=5) is None


def test_only_a_new_key_has_to_be_known():
    site = Site("AccountingStorageEnforce=wckeys", "TrackWCKey=yes", *SHUT)
    site.rows(key := WcKey("here", "alice", "film", id=20))
    job = site.run(partition="a", wckey="film")
    site.rows(key.with_(deleted=True))
    assert refusal(site, job, time_limit_min=5) is None
    assert refusal(site, job, wckey="other") is Refusal.INVALID_WCKEY


def test_deny_on_limit_refuses_no_update_for_a_limit_that_was_lowered_under_the_job():
    site = Site(ENFORCED, *SHUT)
    site.qos("strict", DENY_LIMIT)
    job = site.run(2, partition="a", qos="strict")
    site.rows(site.cluster.registry.qos["strict"].with_(limits={"max_tres_pj": {CPU: 1}, "max_wall_pj": 20}))
    assert refusal(site, job, time_limit_min=5) is None
    assert refusal(site, job, time_limit_min=30) is Refusal.ACCOUNTING_POLICY


@pytest.mark.parametrize(
    ("users", "accounts", "is_taken"),
    [
        ("alice", "", True),
        ("alice", "physics", True),
        ("alice", "-physics", True),
        ("-alice", "arts", True),
        ("alice carol", "", False),
        ("-carol", "physics", False),
        ("carol", "-arts", False),
        ("alice", "physics arts", False),
        ("alice", "root", False),
    ],
)
@pytest.mark.parametrize("is_enforced", [True, False])
def test_the_users_of_a_reservation_need_associations(users, accounts, is_taken, is_enforced):
    site = Site(*[ENFORCED] * is_enforced)
    lists = {"users": tuple(users.split()), "accounts": tuple(accounts.split())}
    reply = site.reserve(nodes="n1", lists=lists, uids={"alice": ALICE, "carol": 4711})
    assert getattr(reply, "code", None) is (None if is_taken or not is_enforced else Refusal.INVALID_ACCOUNT)


def test_a_reservation_can_be_changed_after_one_of_its_users_has_been_deleted():
    site = Site(ENFORCED)
    site.reserve(nodes="n1")
    site.rows(site.cluster.registry.association("here", "physics", "alice").with_(deleted=True))

    def edit(**lists):
        reply = site.do(c.Reserve(0, "r", Wish(lists=lists, uids={"bob": BOB, "carol": 4711}), False, now_s=site.now_s))
        return getattr(reply, "code", None)

    assert edit(users=("+bob",)) is None
    assert edit(users=("+carol",)) is Refusal.INVALID_ACCOUNT
    assert edit(accounts=("arts",)) is Refusal.INVALID_ACCOUNT
    assert edit(users=("-alice",), accounts=("arts",)) is None


def test_an_account_is_known_to_a_reservation_by_its_association_as_a_daemon_tells_no_more():
    site = Site(ENFORCED)
    site.rows(Association("here", "music", id=10, parent="root"))
    assert site.reserve(nodes="n1", lists={"accounts": ("music",)}).name == "r"
    assert site.reserve("s", nodes="n2", lists={"accounts": ("dance",)}).code is Refusal.INVALID_ACCOUNT


def test_deny_on_limit_refuses_a_move_into_a_qos_that_is_too_short():
    site = Site(ENFORCED, *SHUT)
    site.qos("strict", DENY_LIMIT, max_wall_pj=5)
    assert refusal(site, site.run(1, 10, partition="a"), qos="strict") is Refusal.ACCOUNTING_POLICY


def test_a_hold_does_not_put_off_a_deadline():
    site = Site(*SHUT)
    job = site.run(1, 1, partition="a", deadline_s=site.now_s + 300)
    site.ask(MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id=job, priority=0))
    assert site.job(job).priority == 0
    site.wait(400)
    assert site.states(job) == "DEADLINE"


@pytest.mark.parametrize(("flags", "then"), [(0, "RUNNING"), (NO_DECAY, "PENDING")])
def test_a_reset_of_usage_spares_a_qos_without_decay(flags, then):
    site = Site(ENFORCED, "PriorityWeightAge=1", "PriorityDecayHalfLife=0", "PriorityUsageResetPeriod=DAILY")
    site.qos("budget", flags, grp_wall=10)
    site.run(1, 10, qos="budget")
    site.wait(86400 + 1200)
    assert site.states(site.run(1, 5, qos="budget")) == then

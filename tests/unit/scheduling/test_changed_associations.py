"""After accounts, QOS or limits have changed, a job update is validated only on the fields that it changes."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.policy.effective_limits import DENY_LIMIT, NO_DECAY, REQ_RESV
from flurm.core.records.enums import Refusal
from flurm.core.records.registry import CPU, Association, WcKey
from flurm.core.records.reservations import ReservationRequest
from protocol.constants import MessageType
from protocol.messages import JobDescription
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import SchedulingSite

DOWN_PARTITIONS = ("PartitionName=a Nodes=n1 State=DOWN", "PartitionName=b Nodes=n2 State=DOWN")
ENFORCED = "AccountingStorageEnforce=associations,qos,limits"


def update_error(site, job, uid=ALICE, **changes):
    """Update a job and return the error code, or None on success."""
    reply = site.execute(c.UpdateJob(uid, Target(job), changes, now_s=site.now_s))
    return reply.code if isinstance(reply, Rejected) else None


def change_partition(site, name, **fields):
    changed = site.cluster.partitions[name].with_(**fields)
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.set(name, changed))


def job_with_deleted_association(*partitions):
    """Submit Bob's job to partitions a and b, delete the association for b and return (site, job ID)."""
    site = SchedulingSite(ENFORCED, *partitions)
    site.add_qos("high")
    site.put_rows(*(Association("here", "physics", "bob", name, id=id_) for id_, name in enumerate("ab", 10)))
    job = site.run(user=BOB, account="physics", partitions=("a", "b"))
    site.put_rows(site.cluster.registry.association("here", "physics", "bob", "b").with_(deleted=True))
    return site, job


def test_associations_are_rechecked_only_for_qos_or_partition_change():
    site, job = job_with_deleted_association(*DOWN_PARTITIONS)
    assert update_error(site, job, BOB, time_limit_min=5) is None
    assert update_error(site, job, BOB, wckey="film") is None
    assert update_error(site, job, BOB, qos="high") is Refusal.INVALID_ACCOUNT
    assert update_error(site, job, BOB, qos="high", partitions=("a",)) is None
    assert update_error(site, job, BOB, partitions=("a", "b")) is Refusal.INVALID_ACCOUNT


def test_running_job_needs_association_only_in_its_partition():
    site, job = job_with_deleted_association("PartitionName=a Nodes=n1", DOWN_PARTITIONS[1])
    assert update_error(site, job, 0, qos="high") is None


@pytest.mark.parametrize(
    "change",
    [
        lambda site: site.put_rows(site.cluster.registry.association("here", "physics", "alice").with_(qos=("1",))),
        lambda site: site.put_rows(site.cluster.registry.qos["high"].with_(flags=REQ_RESV)),
        lambda site: change_partition(site, "a", allow_accounts="arts"),
        lambda site: change_partition(site, "a", requires_reservation=True),
    ],
)
def test_time_limit_can_be_lowered_after_access_is_revoked(change):
    site = SchedulingSite(ENFORCED, *DOWN_PARTITIONS)
    site.add_qos("high")
    job = site.run(partition="a", qos="high")
    change(site)
    assert isinstance(site.submit(partition="a", qos="high"), Refusal)
    assert update_error(site, job, time_limit_min=5) is None


def test_wckey_is_validated_only_when_changed():
    site = SchedulingSite("AccountingStorageEnforce=wckeys", "TrackWCKey=yes", *DOWN_PARTITIONS)
    site.put_rows(key := WcKey("here", "alice", "film", id=20))
    job = site.run(partition="a", wckey="film")
    site.put_rows(key.with_(deleted=True))
    assert update_error(site, job, time_limit_min=5) is None
    assert update_error(site, job, wckey="other") is Refusal.INVALID_WCKEY


def test_deny_on_limit_ignores_limits_unrelated_to_update():
    site = SchedulingSite(ENFORCED, *DOWN_PARTITIONS)
    site.add_qos("strict", DENY_LIMIT)
    job = site.run(2, partition="a", qos="strict")
    site.put_rows(site.cluster.registry.qos["strict"].with_(limits={"max_tres_pj": {CPU: 1}, "max_wall_pj": 20}))
    assert update_error(site, job, time_limit_min=5) is None
    assert update_error(site, job, time_limit_min=30) is Refusal.ACCOUNTING_POLICY


@pytest.mark.parametrize(
    ("users", "accounts", "is_accepted"),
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
def test_the_users_of_a_reservation_need_associations(users, accounts, is_accepted, is_enforced):
    site = SchedulingSite(*[ENFORCED] * is_enforced)
    lists = {"users": tuple(users.split()), "accounts": tuple(accounts.split())}
    reply = site.reserve(nodes="n1", lists=lists, uids={"alice": ALICE, "carol": 4711})
    assert getattr(reply, "code", None) is (None if is_accepted or not is_enforced else Refusal.INVALID_ACCOUNT)


def test_a_reservation_can_be_changed_after_one_of_its_users_has_been_deleted():
    site = SchedulingSite(ENFORCED)
    site.reserve(nodes="n1")
    site.put_rows(site.cluster.registry.association("here", "physics", "alice").with_(deleted=True))

    def edit(**lists):
        reply = site.execute(
            c.SetReservation(
                0, "r", ReservationRequest(lists=lists, uids={"bob": BOB, "carol": 4711}), False, now_s=site.now_s
            )
        )
        return getattr(reply, "code", None)

    assert edit(users=("+bob",)) is None
    assert edit(users=("+carol",)) is Refusal.INVALID_ACCOUNT
    assert edit(accounts=("arts",)) is Refusal.INVALID_ACCOUNT
    assert edit(users=("-alice",), accounts=("arts",)) is None


def test_reservation_account_needs_only_an_association():
    """An accounting daemon sends associations but no account rows."""
    site = SchedulingSite(ENFORCED)
    site.put_rows(Association("here", "music", id=10, parent="root"))
    assert site.reserve(nodes="n1", lists={"accounts": ("music",)}).name == "r"
    assert site.reserve("s", nodes="n2", lists={"accounts": ("dance",)}).code is Refusal.INVALID_ACCOUNT


def test_deny_on_limit_rejects_move_to_qos_with_lower_max_wall():
    site = SchedulingSite(ENFORCED, *DOWN_PARTITIONS)
    site.add_qos("strict", DENY_LIMIT, max_wall_pj=5)
    assert update_error(site, site.run(1, 10, partition="a"), qos="strict") is Refusal.ACCOUNTING_POLICY


def test_held_job_still_reaches_deadline():
    site = SchedulingSite(*DOWN_PARTITIONS)
    job = site.run(1, 1, partition="a", deadline_s=site.now_s + 300)
    site.send_rpc(MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id=job, priority=0))
    assert site.job(job).priority == 0
    site.wait(400)
    assert site.states(job) == "DEADLINE"


@pytest.mark.parametrize(("flags", "expected_state"), [(0, "RUNNING"), (NO_DECAY, "PENDING")])
def test_usage_reset_skips_no_decay_qos(flags, expected_state):
    site = SchedulingSite(ENFORCED, "PriorityWeightAge=1", "PriorityDecayHalfLife=0", "PriorityUsageResetPeriod=DAILY")
    site.add_qos("budget", flags, grp_wall=10)
    site.run(1, 10, qos="budget")
    site.wait(86400 + 1200)
    assert site.states(site.run(1, 5, qos="budget")) == expected_state

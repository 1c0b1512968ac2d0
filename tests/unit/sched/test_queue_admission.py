"""Incremental partition access checks give the result of a full scan, at a cost that follows the change."""

import random

import pytest

from flurm.core.records.reservations import Reservation
from flurm.core.records.state_diff import changed_jobs
from flurm.sched import partition_access
from flurm.sched.partition_access import admit_queue, completing_partitions
from flurm.sched.queue import queue_order
from flurm.sched.queue_admission import QueueAdmission
from tests.support.core.world import ALICE, ROOT, World

USERS = (ROOT, ALICE, ALICE + 1, ALICE + 2)


class Site(World):
    """A cluster with Unix groups and an incremental admission check."""

    def __init__(self):
        super().__init__()
        self.groups, self.admission = dict.fromkeys(USERS, frozenset({"staff"})), QueueAdmission()

    def change_partition(self, name, **changes):
        partitions = self.cluster.partitions
        self.cluster = self.cluster.with_(partitions=partitions.set(name, partitions[name].with_(**changes)))

    def reserve_for(self, *groups):
        self.cluster = self.cluster.with_(
            reservations=self.cluster.reservations.set("r", Reservation("r", groups=groups))
        )

    def admit(self, **options):
        return self.admission.admit(self.cluster, queue_order(self.cluster, self.now_s), self.groups.get, **options)


def change_randomly(site, rng):
    job, user, name = rng.choice(sorted(site.cluster.jobs)), rng.choice(USERS), rng.choice(["debug", "long"])
    group, partition = rng.choice(["staff", "wheel"]), rng.choice([name, "debug,long"])
    enforced = site.cluster.accounting.with_(enforced=rng.choice([(), (), ("associations",)]))
    changes = [
        *[lambda: site.try_submit(user, partition=partition, begin_s=site.now_s + rng.choice([0, 0, 9]))] * 4,
        lambda: site.kill(job, ROOT),
        lambda: site.kill(min(site.cluster.active, default=job), ROOT),
        lambda: [site.finish_epilogs(job_id) for job_id in site.cluster.active],
        lambda: site.update(job, ROOT, priority=rng.randrange(3)),
        lambda: site.groups.update({user: frozenset({group})}),
        lambda: site.change_partition(name, allow_groups=rng.choice([group, None])),
        lambda: site.change_partition(name, allow_accounts=rng.choice(["physics", None])),
        lambda: setattr(site, "cluster", site.cluster.with_(accounting=enforced)),
        lambda: site.reserve_for(*rng.choice([(), (group,), (f"-{group}",)])),
        site.schedule,
    ]
    rng.choice(changes)()
    site.now_s += 1


@pytest.mark.parametrize("seed", range(12))
def test_result_equals_that_of_a_full_scan(seed):
    site, rng, wait_s = Site(), random.Random(seed), seed % 2 * 8
    site.submit()
    for _ in range(150):
        for _ in range(rng.randrange(3)):
            change_randomly(site, rng)
        completing = site.admission.completing_partitions(site.cluster, site.now_s, wait_s)
        assert completing == completing_partitions(site.cluster, site.now_s, wait_s)
        order = queue_order(site.cluster, site.now_s)
        actual, expected = (
            site.admit(completing=completing),
            admit_queue(site.cluster, order, site.groups.get, completing),
        )
        assert actual._replace(cluster=actual.cluster.with_(reservations=expected.cluster.reservations)) == expected
        queued_users = {site.job(job_id).spec.user_id for job_id in order}
        for name, reservation in expected.cluster.reservations.items():
            assert queued_users & {*actual.cluster.reservations[name].uids.values()} == {*reservation.uids.values()}


@pytest.fixture
def restricted_site():
    site = Site()
    for partition in ("debug", "debug,long") * 50:
        site.submit(partition=partition)
    site.change_partition("debug", allow_groups="wheel")
    site.reserve_for("staff")
    return site


def test_unchanged_records_keep_their_identity(restricted_site):
    before = restricted_site.admit().cluster
    assert restricted_site.admit().cluster is before
    job = restricted_site.submit(partition="debug,long")
    restricted_site.change_partition("long", allow_groups="staff")
    after = restricted_site.admit().cluster
    assert changed_jobs(before, after) == [job]
    assert after.reservations is before.reservations


def test_submission_examines_only_the_new_job(restricted_site, monkeypatch):
    restricted_site.admit()
    examined, key = set(), partition_access.access_key
    monkeypatch.setattr(partition_access, "access_key", lambda job: examined.add(job.id) or key(job))
    job = restricted_site.submit()
    restricted_site.admit()
    assert examined == {job}


def test_group_change_is_noticed_in_the_next_second(restricted_site):
    assert len(restricted_site.admit(now_s=1).order) == 50
    restricted_site.groups[ALICE] = frozenset({"wheel"})
    assert len(restricted_site.admit(now_s=2).order) == 100


def test_failed_lookup_does_not_affect_the_next_call(restricted_site):
    restricted_site.admit()
    job = restricted_site.submit()
    with pytest.raises(KeyError):
        restricted_site.admission.admit(restricted_site.cluster, (), {}.__getitem__)
    assert job not in restricted_site.admit().order

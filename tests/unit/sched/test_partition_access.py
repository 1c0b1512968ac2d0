"""A job never starts in a partition that denies its user access, even if access changed after submission."""

import pytest

from flurm.core.records.enums import Reason, Refusal
from flurm.sched.partition_access import admit_queue, check_partition_access
from flurm.sched.plan import plan
from tests.support.core.world import ALICE, ROOT, World

GROUPS = {ALICE: frozenset({"alice", "staff"})}


def groups_of(uid):
    return GROUPS.get(uid, frozenset())


def change_partition(world, name="debug", **changes):
    partition = world.cluster.partitions[name].with_(**changes)
    world.cluster = world.cluster.with_(partitions=world.cluster.partitions.set(name, partition))


def admit_and_plan(world):
    """Return (result of the access check, IDs of the jobs that a scheduling cycle would start)."""
    admission = admit_queue(world.cluster, tuple(sorted(world.cluster.pending)), groups_of)
    return admission, [start.job_id for start in plan(admission.cluster, admission.order, world.now_s).starts]


@pytest.mark.parametrize(
    ("changes", "errors"),
    [
        ({}, (None, None)),
        ({"root_only": True}, (Refusal.ACCESS_DENIED, None)),
        ({"disable_root_jobs": True}, (None, Refusal.USER_ID_MISSING)),
        ({"allow_groups": "wheel,staff"}, (None, None)),
        ({"allow_groups": "wheel"}, (Refusal.PARTITION_GROUP, None)),
    ],
)
def test_partition_access_rules(changes, errors):
    world = World()
    change_partition(world, **changes)
    partition = world.cluster.partitions["debug"]
    assert tuple(check_partition_access(world.cluster, partition, uid, groups_of) for uid in (ALICE, ROOT)) == errors


def test_denied_job_pends_until_access_is_restored():
    world = World()
    job = world.submit()
    change_partition(world, root_only=True)
    admission, starts = admit_and_plan(world)
    assert (starts, [(update.job_id, update.reason) for update in admission.updates]) == (
        [],
        [(job, Reason.PARTITION_CONFIG)],
    )
    change_partition(world, root_only=False)
    assert admit_and_plan(world)[1] == [job]


def test_multi_partition_job_starts_in_accessible_partition():
    world = World()
    job = world.submit(partition="debug,long")
    change_partition(world, allow_groups="wheel")
    admission, starts = admit_and_plan(world)
    assert (starts, admission.cluster.jobs[job].spec.partitions) == ([job], ("long",))
    assert world.job(job).spec.partitions == ("debug", "long")


def test_state_is_not_copied_without_restrictions():
    world = World()
    job = world.submit()
    assert admit_and_plan(world)[0].cluster is world.cluster
    assert admit_and_plan(world)[1] == [job]

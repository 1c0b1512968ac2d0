"""The state digest depends on the values of the state and on nothing else."""

import msgspec
from immutables import Map

from flurm.core import commands as c
from flurm.core import digest, snapshot
from flurm.core.digest import Digester, canonical
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.record import Record
from tests.support.core.world import World


def test_incremental_digest_equals_that_of_a_reloaded_snapshot():
    world, digester, seen = World(), Digester(), set()
    for step in (
        world.start,
        lambda: world.submit(array="0-200"),
        lambda: world.end(1),
        lambda: world.do(c.PurgeJobs((1,), now_s=99_999)),
    ):
        step()
        seen.add(incremental := digester.digest(world.cluster))
        assert incremental == Digester().digest(snapshot.load(snapshot.dump(world.cluster)))
    assert len(seen) == 4
    assert 1 not in world.cluster.jobs


def test_equal_states_with_different_snapshot_bytes_have_one_digest():
    first = Cluster(usage=Map({1: {1: 2.0, 2: 0.5}}))
    second = Cluster(usage=Map({1: {2: 0.5, 1: 2}}), settings=Settings(min_job_age_s=int("300")))
    assert snapshot.dump(first) != snapshot.dump(second)
    assert Digester().digest(first) == Digester().digest(second)


def test_one_changed_field_of_one_job_changes_the_digest():
    world = World()
    job = world.job(world.submit())
    changed = world.cluster.jobs.set(job.id, job.with_(spec=job.spec.with_(nice=1)))
    assert Digester().digest(world.cluster.with_(jobs=changed)) != Digester().digest(world.cluster)


def test_compatible_changes_to_a_record_keep_its_canonical_form():
    class Before(Record, frozen=True, tag=True):
        first: int
        second: int

    class After(Record, frozen=True, tag="Before"):
        renamed: int = msgspec.field(name="second")
        first: int
        added: int = 7

    assert msgspec.msgpack.encode(canonical(Before(1, 2))) == msgspec.msgpack.encode(canonical(After(2, 1)))


def test_unchanged_rows_are_not_hashed_again(monkeypatch):
    monkeypatch.setattr(digest, "ROWS_BETWEEN_PAUSES", 1)
    world, hashed = World(), []
    digester = Digester(lambda: hashed.append(1))
    for _ in range(200):
        world.submit()
    digester.digest(world.cluster)
    assert len(hashed) > 200
    hashed.clear()
    world.submit()
    digester.digest(world.cluster)
    assert len(hashed) < 10


def test_scan_of_unchanged_rows_pauses_and_misses_no_change(monkeypatch):
    world, pauses = World(), []
    digester = Digester(lambda: pauses.append(1))
    job_ids = [world.submit() for _ in range(100)]
    digester.digest(world.cluster)
    world.kill(job_ids[50])
    expected = Digester().digest(world.cluster)
    pauses.clear()
    monkeypatch.setattr(digest, "SCANNED_ROWS_BETWEEN_PAUSES", 7)
    assert digester.digest(world.cluster) == expected
    assert len(pauses) >= 100 // 7

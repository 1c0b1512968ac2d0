"""A cluster written down and read back is the same, and what a newer release has written is refused by name."""

from __future__ import annotations

import msgspec
import pytest
from immutables import Map

from flurm.core import commands, machine, snapshot
from flurm.core.around.programs import MAIL, decide
from flurm.core.records.cluster import Accounting, Cluster
from flurm.core.records.encoding import encoder
from flurm.core.records.record import is_index
from flurm.core.records.tables import put_changed
from flurm.core.snapshot import dump, load, parts
from tests.core.world import World


def world_with_jobs(count):
    world = World()
    for number in range(count):
        world.submit(name=f"job{number}", array="0-3" if number % 7 == 0 else None)
    world.schedule()
    return world


@pytest.mark.parametrize("jobs", [0, 1, 20])
def test_a_cluster_comes_back_as_it_was(jobs, monkeypatch):
    monkeypatch.setattr(snapshot, "ROWS_IN_A_PART", 3)
    cluster = world_with_jobs(jobs).cluster
    again = load(dump(cluster))
    assert dump(again) == dump(cluster)
    assert again == cluster


def test_every_index_is_made_anew():
    """One that `reindexed` forgets is empty in a cluster that was read."""
    world = World()
    world.cluster = world.cluster.with_(accounting=Accounting(enforced=("limits",)))
    world.kill(world.submit(comment="x" * 20_000))
    world.submit(dependency=f"afterany:{world.start()}")
    world.submit(array="0-3", begin_s=world.now_s + 9)
    promised = world.job(world.submit()).with_(planned_nodes=1)
    world.cluster = put_changed(world.cluster, [promised])
    assert list(world.cluster.planned) == [promised.id]
    world.do(commands.RebootNodes(now_s=world.now_s, user_id=0, names="n1"))
    world.cluster = decide(world.cluster, MAIL, ("/bin/mail",), world.now_s, job=world.job(1))
    again = load(dump(world.cluster))
    passing = {"stirred", "touched", "moved_parts", "moved_buffers"}
    indexes = {field.name for field in msgspec.structs.fields(Cluster) if is_index(field.type)} - passing
    assert {name for name in indexes if getattr(again, name)} == indexes
    assert again == world.cluster


def test_no_piece_holds_more_than_its_share_of_rows(monkeypatch):
    monkeypatch.setattr(snapshot, "ROWS_IN_A_PART", 3)
    cluster = world_with_jobs(10).cluster
    pieces = [msgspec.msgpack.decode(piece[4:]) for piece in list(parts(cluster))[2:]]
    assert sum(len(rows) for table, rows in pieces if table == "jobs") == len(cluster.jobs)
    assert max(len(rows) for _, rows in pieces) == 3


def with_part(cluster, table, rows):
    data = encoder().encode([table, rows])
    return dump(cluster) + len(data).to_bytes(4, "big") + data


@pytest.mark.parametrize(
    ("table", "rows", "named"),
    [
        ("teleports", [["night", {}]], "teleports"),
        ("jobs", [[99, {"id": 99, "spec": {"favourite_colour": "red"}}]], "favourite_colour"),
        ("nodes", [["n9", {"name": "n9", "index": "nine"}]], "Expected `int`"),
    ],
)
def test_what_this_release_does_not_know_is_refused_by_name(table, rows, named):
    with pytest.raises(machine.Unsupported, match=named):
        load(with_part(world_with_jobs(2).cluster, table, rows))


def test_a_snapshot_in_one_piece_is_read():
    """So it was before the first release; a state directory of that time may still hold one."""
    job = {"id": 7, "spec": {"name": "old", "user_id": 5}}
    frame = {"settings": {}, "nodes": [], "partitions": [], "next_job_id": 8, "changed_s": [3, 2, 1], "jobs": [job]}
    cluster = load(msgspec.msgpack.encode(frame))
    assert (cluster.jobs[7].script.name, cluster.pending, cluster.jobs_changed_s) == ("old", Map({7: 0}), 3)


@pytest.mark.parametrize("cut", [1, 3, 100])
def test_a_snapshot_without_its_end_is_refused(cut):
    with pytest.raises(msgspec.DecodeError):
        load(dump(world_with_jobs(5).cluster)[:-cut])

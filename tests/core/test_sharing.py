"""Jobs that ask for the same share one record of it, whether they were submitted, changed or read from disk."""

from __future__ import annotations

from flurm.core import commands, snapshot
from flurm.core.apply import apply
from flurm.core.places import known
from flurm.core.records import bulk, sharing, stored_jobs
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put
from flurm.core.snapshot import dump, load
from tests.core.world import EMPTY, World


def in_a_loop(world, count, **same):
    """As decoded from the log: no two of them have anything in common by birth."""
    before = len(world.cluster.jobs)
    for number in range(count):
        world.submit(name=f"job{number}", argv=("/a/job.sh", str(number)), work_dir="/home/alice", **same)
    ids = sorted(world.cluster.jobs)[before:]
    return [world.job(job_id) for job_id in ids]


def distinct(records):
    return len({id(record) for record in records})


def test_jobs_of_a_loop_share_what_they_ask_for_and_have_scripts_of_their_own():
    jobs = in_a_loop(World(), 20, time_limit_min=5)
    assert distinct(job.spec for job in jobs) == 1
    assert distinct(job.script.work_dir for job in jobs) == 1
    assert [job.script.name for job in jobs] == [f"job{number}" for number in range(20)]


def test_jobs_read_from_disk_do_too():
    world = World()
    in_a_loop(world, 9, time_limit_min=5)
    in_a_loop(world, 9, time_limit_min=6)
    again = load(dump(world.cluster))
    assert distinct(job.spec for job in again.jobs.values()) == 2


def test_a_change_to_one_job_changes_no_other():
    world = World()
    first, second = in_a_loop(world, 2, time_limit_min=5)
    world.update(first.id, time_limit_min=3, comment="shorter")
    assert (world.job(first.id).spec.time_limit_min, world.job(first.id).script.comment) == (3, "shorter")
    assert world.job(second.id) == second


def test_who_asks_for_something_new_each_time_is_not_remembered_for_ever(monkeypatch):
    monkeypatch.setattr(sharing, "MOST", 10)
    world = World()
    for minutes in range(1, 50):
        world.submit(time_limit_min=minutes)
    assert len(sharing._newer) + len(sharing._older) <= 20


def test_long_texts_do_not_outlive_their_jobs():
    world = World()
    before = set(sharing._newer) | set(sharing._older)
    job_id = world.submit(spank_environment=("LONG=" + "x" * bulk.SMALL,), comment="long")
    assert world.job(job_id).spec.spank_environment
    world.submit(time_limit_min=4321)
    added = (set(sharing._newer) | set(sharing._older)) - before
    assert [spec.time_limit_min for spec in added] == [4321]


def test_long_lists_of_nodes_do_not_either():
    world = World()
    nodes = world.cluster.node_order[0]
    world.submit(required_nodes=nodes)
    remembered = len(known._newest[0].found)
    assert remembered
    assert world.submit(required_nodes=",".join([nodes] * bulk.SMALL), num_tasks=1)
    assert len(known._newest[0].found) == remembered


def test_what_is_shared_is_written_as_if_it_were_not():
    world = World()
    in_a_loop(world, 3)
    again = EMPTY
    for command in world.log:
        again = apply(again, commands.decode(commands.encode(command))).cluster
    assert dump(again) == dump(world.cluster)


def test_the_same_script_again_is_kept_once_also_when_it_is_read():
    world = World()
    jobs = [world.job(world.submit(digest="d", argv=("/a/job.sh",))) for _ in range(3)]
    assert distinct(job.script for job in jobs) == 1
    assert distinct(job.script for job in load(dump(world.cluster)).jobs.values()) == 1


def test_jobs_are_read_whole_where_more_differ_than_are_remembered(monkeypatch):
    monkeypatch.setattr(stored_jobs, "_MOST", 2)
    monkeypatch.setattr(snapshot, "ROWS_IN_A_PART", 3)
    world = World()
    for minutes in range(1, 8):
        in_a_loop(world, 2, time_limit_min=minutes)
    cluster = put(world.cluster, Job(99, world.job(1).spec))
    assert load(dump(cluster)) == cluster
    assert dump(load(dump(cluster))) == dump(cluster)

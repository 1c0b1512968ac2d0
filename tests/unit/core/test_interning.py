"""Jobs with equal specifications share one record after submission, update or loading from disk."""

from flurm.core import commands, snapshot
from flurm.core.apply import apply
from flurm.core.records import interning, snapshot_jobs, text_budget
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job
from flurm.core.select import feasibility_cache
from flurm.core.snapshot import dump, load
from tests.support.core.world import EMPTY_CLUSTER, World


def submit_many(world, count, **options):
    """Submit and return jobs whose specs are equal but separately built, as if decoded from the log."""
    before = len(world.cluster.jobs)
    for number in range(count):
        world.submit(name=f"job{number}", argv=("/a/job.sh", str(number)), work_dir="/home/alice", **options)
    ids = sorted(world.cluster.jobs)[before:]
    return [world.job(job_id) for job_id in ids]


def count_distinct_objects(records):
    return len({id(record) for record in records})


def test_equal_specs_are_interned_but_scripts_stay_separate():
    jobs = submit_many(World(), 20, time_limit_min=5)
    assert count_distinct_objects(job.spec for job in jobs) == 1
    assert count_distinct_objects(job.script.work_dir for job in jobs) == 1
    assert [job.script.name for job in jobs] == [f"job{number}" for number in range(20)]


def test_specs_are_interned_when_loading_snapshot():
    world = World()
    submit_many(world, 9, time_limit_min=5)
    submit_many(world, 9, time_limit_min=6)
    restored = load(dump(world.cluster))
    assert count_distinct_objects(job.spec for job in restored.jobs.values()) == 2


def test_a_change_to_one_job_changes_no_other():
    world = World()
    first, second = submit_many(world, 2, time_limit_min=5)
    world.update(first.id, time_limit_min=3, comment="shorter")
    assert (world.job(first.id).spec.time_limit_min, world.job(first.id).script.comment) == (3, "shorter")
    assert world.job(second.id) == second


def test_intern_table_is_bounded(monkeypatch):
    monkeypatch.setattr(interning, "MAX_CACHED_SPECS", 10)
    world = World()
    for minutes in range(1, 50):
        world.submit(time_limit_min=minutes)
    assert len(interning._new_specs) + len(interning._old_specs) <= 20


def test_specs_with_long_strings_are_not_interned():
    world = World()
    before = set(interning._new_specs) | set(interning._old_specs)
    job_id = world.submit(spank_environment=("LONG=" + "x" * text_budget.MAX_UNCOUNTED_CHARS,), comment="long")
    assert world.job(job_id).spec.spank_environment
    world.submit(time_limit_min=4321)
    added = (set(interning._new_specs) | set(interning._old_specs)) - before
    assert [spec.time_limit_min for spec in added] == [4321]


def test_long_node_lists_are_not_cached():
    world = World()
    nodes = world.cluster.node_order[0]
    world.submit(required_nodes=nodes)
    cache_size = len(feasibility_cache._current[0].results)
    assert cache_size
    assert world.submit(required_nodes=",".join([nodes] * text_budget.MAX_UNCOUNTED_CHARS), num_tasks=1)
    assert len(feasibility_cache._current[0].results) == cache_size


def test_interning_does_not_affect_snapshot_bytes():
    world = World()
    submit_many(world, 3)
    restored = EMPTY_CLUSTER
    for command in world.log:
        restored = apply(restored, commands.decode(commands.encode(command))).cluster
    assert dump(restored) == dump(world.cluster)


def test_identical_scripts_are_interned_on_submit_and_load():
    world = World()
    jobs = [world.job(world.submit(digest="d", argv=("/a/job.sh",))) for _ in range(3)]
    assert count_distinct_objects(job.script for job in jobs) == 1
    assert count_distinct_objects(job.script for job in load(dump(world.cluster)).jobs.values()) == 1


def test_snapshot_round_trips_when_specs_exceed_cache_size(monkeypatch):
    monkeypatch.setattr(snapshot_jobs, "_MAX_CACHE_SIZE", 2)
    monkeypatch.setattr(snapshot, "ROWS_PER_SECTION", 3)
    world = World()
    for minutes in range(1, 8):
        submit_many(world, 2, time_limit_min=minutes)
    cluster = put_job(world.cluster, Job(99, world.job(1).spec))
    assert load(dump(cluster)) == cluster
    assert dump(load(dump(cluster))) == dump(cluster)

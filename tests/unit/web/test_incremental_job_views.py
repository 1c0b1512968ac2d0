"""The job counts of /metrics and the job groups of the web UI follow the queue by examining only changed jobs."""

import random
import weakref
from types import SimpleNamespace

import pytest

from actors.health_checker import count_nodes_and_jobs
from flurm.config import Config
from flurm.controller import job_counts
from flurm.controller.published import Published
from flurm.core.jobs.arrays import count_jobs
from flurm.web.pages import job_groups
from flurm.web.viewer import Viewer
from tests.support.core.world import ALICE, ROOT, World


def view_of(world, published):
    published.cluster = world.cluster
    return Viewer(SimpleNamespace(env=SimpleNamespace(published=published, config=Config())), ROOT)


def random_states(seed):
    """Yield a world after each of many random changes."""
    world, rng = World(), random.Random(seed)
    world.submit()
    changes = [
        *[lambda _: world.submit(user=rng.choice([ALICE, ROOT]), array=rng.choice([None, "1-5"]))] * 3,
        lambda _: world.submit(partition="debug,long"),
        lambda _: world.schedule(),
        lambda job: world.kill(job, ROOT),
        lambda job: world.update(job, ROOT, priority=rng.randrange(4)),
        lambda job: world.requeue(min(world.cluster.active, default=job), ROOT),
        lambda _: [world.finish_epilogs(job) for job in world.cluster.active],
    ]
    earlier = world.cluster
    for _ in range(150):
        rng.choice(changes)(rng.choice(sorted(world.cluster.jobs)))
        yield world
    world.cluster = earlier  # Removes jobs.
    yield world


@pytest.mark.parametrize("seed", range(3))
def test_counts_equal_those_of_a_full_scan(seed):
    published = Published()
    for world in random_states(seed):
        assert view_of(world, published).count_nodes_and_jobs() == count_nodes_and_jobs(world.cluster)


@pytest.mark.parametrize("merge_fraction", [0, 0.3, 100])
def test_groups_equal_those_of_a_full_scan(monkeypatch, merge_fraction):
    monkeypatch.setattr(job_groups, "_MERGE_FRACTION", merge_fraction)
    cache = job_groups.JobGroupCache()
    for world in random_states(merge_fraction):
        expected = {}
        for job in sorted(world.cluster.jobs.values(), key=job_groups.squeue_key):
            expected.setdefault(job_groups.group_key(job), []).append(job)
        groups = cache.visible_groups(view_of(world, Published()).context)
        assert sorted(groups, key=lambda group: job_groups.squeue_key(group.first)) == [
            (jobs[0], jobs, sum(map(count_jobs, jobs))) for jobs in expected.values()
        ]


def test_submission_examines_only_the_new_job(monkeypatch):
    world, published, groups, examined = World(), Published(), job_groups.JobGroupCache(), []
    for module in (job_counts, job_groups):
        monkeypatch.setattr(module, "count_jobs", lambda job: examined.append(job.id) or 1)
    for _ in range(50):
        job = world.submit()
        examined.clear()
        published.job_counts.counts(world.cluster)
        groups.visible_groups(view_of(world, published).context)
        assert examined == [job, job]


def test_unused_counts_release_the_job_table():
    world, cache = World(), job_counts.JobCountCache()
    job = world.submit()
    table = world.cluster.jobs.set(job, world.job(job).with_(priority=1))
    cache.counts(world.cluster.with_(jobs=table))
    table = weakref.ref(table)
    for _ in range(job_counts.MAX_IDLE_SWEEPS + 1):
        cache.sweep()
    assert table() is None

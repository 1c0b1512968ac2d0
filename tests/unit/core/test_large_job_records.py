"""Tests for the limit on memory used by jobs with very long strings."""

from flurm.core.records import text_budget
from flurm.core.records.enums import Refusal
from flurm.core.snapshot import dump, load
from tests.support.core.world import World, rejection_code

LONG_STRING = "x" * 100_000


def test_only_large_job_records_are_tracked():
    world = World()
    world.submit()
    large = world.submit(argv=("a", LONG_STRING), comment="y")
    assert (
        world.cluster.text_sizes[large]
        == text_budget.job_text_size(world.job(large).spec, world.job(large).script)
        > len(LONG_STRING)
    )
    assert list(world.cluster.text_sizes) == [large]
    assert load(dump(world.cluster)) == world.cluster
    world.update(large, argv=())
    assert not world.cluster.text_sizes


def test_only_small_jobs_are_accepted_at_memory_limit(monkeypatch):
    monkeypatch.setattr(text_budget, "MAX_TOTAL_CHARS", 250_000)
    world = World()
    small = world.submit()
    assert world.submit(submit_line=LONG_STRING)
    assert world.submit(submit_line=LONG_STRING)
    assert world.submit_rejected(submit_line=LONG_STRING) is Refusal.MAX_JOBS
    assert rejection_code(world.update(small, comment=LONG_STRING)) is Refusal.MAX_JOBS
    assert world.submit(comment="short")

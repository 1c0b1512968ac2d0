"""A forwarded request that is retried, because its outcome was unknown, takes effect only once."""

import pytest

from flurm.core import commands as c
from flurm.core import request_dedup
from flurm.core.effects import Rejected, Submitted
from flurm.core.jobs.targets import Target
from flurm.core.snapshot import dump, load
from tests.support.core.world import ALICE, EMPTY_CLUSTER, World, spec_and_script


def make_submission(request_id, now_s=1000):
    return c.SubmitJob(now_s=now_s, **spec_and_script(name="job", user_id=ALICE), request_id=request_id)


def test_duplicate_request_gets_cached_reply_and_changes_nothing():
    world = World()
    first = world.do(make_submission("b-7"))
    assert isinstance(first, Submitted)
    jobs = world.cluster.jobs
    assert world.do(make_submission("b-7", now_s=1001)) == first
    assert world.effects == ()
    assert world.cluster.jobs == jobs


def test_rejection_is_cached():
    world = World()
    unknown = c.KillJob(now_s=1000, user_id=ALICE, target=Target(1), request_id="b-8")
    first = world.do(unknown)
    assert isinstance(first, Rejected)
    assert world.submit() == 1
    assert world.do(unknown) == first


def test_requests_with_distinct_or_empty_ids_are_all_applied():
    world = World()
    ids = [world.do(make_submission(request_id)).job_id for request_id in ("a-1", "a-2", "", "")]
    assert len(set(ids)) == 4


def test_cached_reply_survives_log_replay_and_snapshot():
    world = World()
    first = world.do(make_submission("b-7"))
    replayed = World()
    for command in world.log:
        replayed.do(c.decode(c.encode(command)))
    assert replayed.do(make_submission("b-7")) == first
    world.cluster = load(dump(world.cluster))
    assert world.do(make_submission("b-7")) == first
    assert dump(load(dump(world.cluster))) == dump(world.cluster)


def with_cached_replies(cluster, numbers, now_s):
    """Return the cluster with a cached reply to request `a-N` for each N in `numbers`."""
    for number in numbers:
        cluster = cluster.with_(**request_dedup.cache_reply(cluster, f"a-{number}", Submitted(number), now_s))
    return cluster


def test_reply_stays_cached_during_retry_window_under_load():
    count = request_dedup.MIN_CACHED_REPLIES + 1000
    cluster = with_cached_replies(EMPTY_CLUSTER, range(count), 1000)
    assert request_dedup.get_cached_reply(cluster, "a-0") == Submitted(0)
    late_s = 1001 + request_dedup.REPLY_TTL_S
    cluster = with_cached_replies(cluster, range(count, count + 1000), late_s)
    assert request_dedup.get_cached_reply(cluster, "a-0") is None
    assert len(cluster.replies) == len(cluster.reply_order) == request_dedup.MIN_CACHED_REPLIES
    assert len(cluster.reply_times_s) <= request_dedup.MIN_CACHED_REPLIES // 64 + 1
    assert request_dedup.get_cached_reply(cluster, f"a-{count + 999}") == Submitted(count + 999)


def test_reply_cache_is_bounded(monkeypatch):
    monkeypatch.setattr(request_dedup, "MIN_CACHED_REPLIES", 100)
    monkeypatch.setattr(request_dedup, "MAX_CACHED_REPLIES", 200)
    assert len(with_cached_replies(EMPTY_CLUSTER, range(500), 1000).replies) == 200


@pytest.mark.old_machine_version
def test_machine_version_1_replies_are_evicted_by_count(monkeypatch):
    monkeypatch.setattr(request_dedup, "MIN_CACHED_REPLIES", 100)
    old = with_cached_replies(EMPTY_CLUSTER.with_(machine_version=1), range(130), 1000)
    assert (len(old.replies), len(old.reply_order), len(old.reply_times_s)) == (100, 100, 0)
    new = with_cached_replies(old.with_(machine_version=2), range(130, 200), 1000)
    assert (len(new.replies), len(new.reply_times_s)) == (100, 1)

"""The background storage check does not take ordinary events for damage, and does not repeat expensive work."""

import time
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from flurm.controller.ha import blob_sync, scrubber
from flurm.core.records.cluster import Cluster
from flurm.storage.blobs import BlobStore
from flurm.storage.layout import Store
from tests.support.storage.builders import entries


@contextmanager
def environment(directory):
    with closing(Store(directory, segment_bytes=300)) as store:
        writer = SimpleNamespace(call=lambda task, timeout_s: task())
        published = SimpleNamespace(log_writer=writer, cluster=Cluster(), known_cluster=Cluster())
        yield SimpleNamespace(store=store, clock=time, published=published, accounts=None)


def assert_finds_no_damage(env):
    scrubber.Scrubber(env, None).run_round(check_all=True)
    assert (env.store.repairs.summary, env.store.repairs.last_finished) == ("", "")


@pytest.mark.parametrize("tail", [b"", b"\0\0"], ids=["truncated", "unwritten"])
def test_script_torn_by_a_power_failure_is_not_damage_after_later_restarts(tmp_path, tail):
    with environment(tmp_path) as env:
        kept = env.store.blobs.put(b"kept")
        env.store.blobs.stage(env.store.blobs.find_new([b"torn"])[1])
    (pack,) = tmp_path.glob("blobs/packs/pack-*")
    pack.write_bytes(pack.read_bytes()[:-2] + tail)
    for number in range(3):
        with environment(tmp_path) as env:
            assert_finds_no_damage(env)
            assert env.store.blobs.get(kept) == b"kept"
            env.store.blobs.put(b"script %d" % number)


def test_log_that_a_leaders_snapshot_replaces_during_the_check_is_not_damage(tmp_path, monkeypatch):
    with environment(tmp_path) as env:
        segments, find_damage = env.store.segments, scrubber.find_segment_damage
        segments.reset(4, 1)
        segments.append(entries(5, 6, size=100, term=1))

        def replace_log_first(path, end):
            segments.reset(4, 2)
            segments.append(entries(5, 5, size=10, term=2))
            return find_damage(path, end)

        monkeypatch.setattr(scrubber, "find_segment_damage", replace_log_first)
        assert_finds_no_damage(env)


def test_scripts_that_are_being_downloaded_are_not_fetched_a_second_time(tmp_path, monkeypatch):
    with environment(tmp_path / "a") as env, closing(BlobStore(tmp_path / "b")) as leader_blobs:
        digest, replies = leader_blobs.put(b"script"), []
        for module in (blob_sync, scrubber):
            monkeypatch.setattr(module, "referenced_blobs", lambda cluster: {digest})
        env.published.leader, env.published.members = "b", SimpleNamespace(members={"a", "b"})

        def call(peer, kind, payload, timeout_s):
            blob_sync.BlobSync("b", None, leader_blobs, None).serve_request(payload, replies.append)
            if len(replies) == 1:
                scrubber.Scrubber(env, sync).run_round(check_all=True)
            return replies[-1]

        sync = blob_sync.BlobSync("a", SimpleNamespace(call=call), env.store.blobs, env.published)
        sync.fetch_missing()
        assert len(replies) == 1
        env.store.blobs.delete(digest)
        scrubber.Scrubber(env, sync).run_round(check_all=True)
        assert digest in env.store.blobs


def test_check_that_crashes_is_not_repeated_in_the_next_round(tmp_path, monkeypatch):
    with environment(tmp_path) as env:
        env.clock = SimpleNamespace(monotonic=lambda: 0.0)
        checker = scrubber.Scrubber(env, None)
        env.clock.monotonic = lambda: scrubber.MIN_INTERVAL_S
        monkeypatch.setattr(env.store.blobs, "find_damage", lambda: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            checker.run_round()
        checker.run_round()

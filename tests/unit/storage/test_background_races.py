"""Tests of events that occur while a blob collection, a compaction or a snapshot is under way."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from flurm.controller.ha.blob_sync import BlobSync
from flurm.storage.blobs import GRACE_S, BlobStore
from flurm.storage.layout import Store
from flurm.util import throttle
from tests.support.core.world import World


def test_loading_a_snapshot_cancels_a_collection_for_the_previous_state(tmp_path):
    with closing(BlobStore(tmp_path, grace_s=0)) as blobs:
        digest, generation = blobs.put(b"script"), blobs.generation
        BlobSync("c1", None, blobs, SimpleNamespace(cluster=World().cluster)).fetch_missing()
        assert blobs.collect(set(), generation) == set()
        assert blobs.collect(set(), blobs.generation) == {digest}


def test_follower_keeps_a_blob_that_submissions_reuse(tmp_path):
    now_s = 0.0
    leader, follower = (BlobStore(tmp_path / name, clock=lambda: now_s) for name in ("leader", "follower"))
    with closing(leader), closing(follower):
        for _ in range(10):
            (digest,), in_log = leader.find_new([b"script"])
            leader.stage(in_log)
            follower.stage(in_log)
            now_s += GRACE_S / 3
            follower.collect(keep=set())  # It read the state before the submission.
            assert digest in follower


@pytest.mark.parametrize("pack_below", [0, 1000], ids=["files", "packs"])
def test_collection_changes_no_file_after_close(tmp_path, monkeypatch, pack_below):
    blobs, at_close = BlobStore(tmp_path, pack_below, grace_s=0), []
    blobs.packs.pack_bytes = 1
    blobs.put_many(b"%d" % number for number in range(3 if pack_below else 100))
    blobs.put(b"in the next pack")

    def close_at_first_pause():
        if not at_close:
            blobs.close()
            at_close.extend(sorted(tmp_path.rglob("*")))

    monkeypatch.setattr(throttle, "SLICE_S", 0)
    with throttle.throttled(close_at_first_pause):
        blobs.collect(set())
    assert sorted(tmp_path.rglob("*")) == at_close


def test_close_cannot_interrupt_a_compaction_step(tmp_path, monkeypatch):
    with closing(BlobStore(tmp_path, grace_s=0)) as blobs:
        packs, locked = blobs.packs, []
        packs.pack_bytes = 1
        live, _ = blobs.put_many([b"live", bytes(1000)])
        blobs.put(b"in the next pack")
        for step in ("stage", "sync"):
            monkeypatch.setattr(packs, step, lambda *_: locked.append(packs._compaction_lock.locked()))
        blobs.collect({live})
    assert locked == [True, True]


@pytest.mark.parametrize(("index", "expected"), [(4, [b"repaired"]), (5, [b"repaired"]), (6, [b"repaired", b"own"])])
def test_snapshot_that_finishes_after_a_repair_is_kept_only_if_newer(tmp_path, index, expected):
    def chunks():
        yield b"own"
        store.replace_snapshots(5, 1, b"repaired", None)

    with closing(Store(tmp_path)) as store:
        store.take_snapshot(index, 1, chunks(), None)
        assert [store.snapshots.read(path).content for path in sorted(store.snapshots.directory.iterdir())] == expected

"""Tests of the content-addressed blob store: durability, deduplication and garbage collection."""

import errno
import hashlib
import os
import random
import threading
import time

import pytest

from flurm.storage import packs as packs_module
from flurm.storage.blobs import BlobMissingError, BlobStore
from flurm.storage.digest_set import DigestSet
from flurm.storage.errors import BlobsLostError, CorruptBlobError, StorageError, StorageFullError
from flurm.storage.files import Device
from flurm.storage.packs import PackFiles
from tests.support.storage.builders import FailingDevice, LossyDevice

SMALL, LARGE = b"#!/bin/sh\n", b"x" * 300_000


def digest_of(content):
    return hashlib.sha256(content).hexdigest()


@pytest.mark.parametrize("content", [b"", SMALL, LARGE])
def test_blob_is_addressed_by_digest_and_survives_reopening(tmp_path, content):
    digest = BlobStore(tmp_path).put(content)
    assert digest == digest_of(content)
    store = BlobStore(tmp_path)
    assert digest in store and store.get(digest) == content
    assert store.digests() == {digest}


def test_equal_content_is_stored_once_and_costs_no_further_sync(tmp_path):
    store = BlobStore(tmp_path)
    assert store.put_many([SMALL, LARGE, SMALL]) == [digest_of(SMALL), digest_of(LARGE), digest_of(SMALL)]
    before = {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")}
    syncs = store.packs.syncs
    store.put_many([SMALL, LARGE])
    assert store.packs.syncs == syncs
    assert {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")} == before


def test_concurrent_puts_share_one_sync(tmp_path):
    class BlockingSyncDevice(Device):
        def __init__(self):
            self.open, self.reached = threading.Event(), threading.Event()

        def sync(self, fd):
            self.reached.set()
            assert self.open.wait(10)
            super().sync(fd)

    gate = BlockingSyncDevice()
    store = BlobStore(tmp_path, device=gate)
    first = threading.Thread(target=store.put, args=(b"first",))
    first.start()
    assert gate.reached.wait(10)
    others = [threading.Thread(target=store.put, args=(b"%d" % number,)) for number in range(20)]
    for other in others:
        other.start()
    deadline = time.monotonic() + 10
    while len(store.packs._next_batch.blobs) < 20:
        assert time.monotonic() < deadline
    gate.open.set()
    for thread in (first, *others):
        thread.join(10)
    assert store.packs.syncs == 2
    assert all(BlobStore(tmp_path).get(digest_of(b"%d" % number)) for number in range(20))


def test_put_fails_on_full_disk_and_succeeds_after_space_is_freed(tmp_path):
    device = FailingDevice()
    store = BlobStore(tmp_path, device=device)
    store.put(SMALL)
    device.free_bytes = 20
    with pytest.raises(StorageFullError):
        store.put(b"y" * 100)
    assert digest_of(b"y" * 100) not in store
    device.free_bytes = None
    store.put(b"y" * 100)
    store = BlobStore(tmp_path)
    assert store.digests() == {digest_of(SMALL), digest_of(b"y" * 100)}
    assert store.packs.damaged == []


def test_after_a_failed_sync_a_blob_goes_into_a_new_pack(tmp_path):
    device = FailingDevice()
    store = BlobStore(tmp_path, device=device)
    store.put(SMALL)
    device.sync_fails = True
    with pytest.raises(Exception, match=os.strerror(errno.EIO)):
        store.put(b"lost")
    device.sync_fails = False
    store.put(b"kept")
    assert len(list((tmp_path / "packs").glob("pack-*"))) == 2
    assert BlobStore(tmp_path).get(digest_of(b"kept")) == b"kept"


def test_pack_torn_at_any_byte_keeps_durable_blobs_and_accepts_new_ones(tmp_path):
    BlobStore(tmp_path / "whole").put(SMALL)
    pack = next((tmp_path / "whole" / "packs").glob("pack-*"))
    durable = pack.stat().st_size
    BlobStore(tmp_path / "whole").put(b"last one")
    original = pack.read_bytes()
    for size in range(durable, len(original)):
        torn = tmp_path / f"{size}" / "packs" / pack.name
        torn.parent.mkdir(parents=True)
        torn.write_bytes(original[:size])
        store = BlobStore(torn.parent.parent)
        assert store.digests() == {digest_of(SMALL)}
        assert bool(store.packs.torn) == (size > durable)
        store.put(b"last one")
        assert BlobStore(torn.parent.parent).get(digest_of(b"last one")) == b"last one"


@pytest.mark.parametrize("content", [SMALL, LARGE])
def test_corrupt_blob_is_not_returned(tmp_path, content):
    store = BlobStore(tmp_path)
    digest = store.put(content)
    path = max((path for path in tmp_path.rglob("*") if path.is_file()), key=lambda path: path.stat().st_size)
    path.write_bytes(path.read_bytes()[:-1] + b"?")
    with pytest.raises(CorruptBlobError):
        store.get(digest)


def test_corrupt_blob_is_rewritten_by_put(tmp_path):
    digest = BlobStore(tmp_path).put(SMALL)
    pack = next((tmp_path / "packs").glob("pack-*"))
    pack.write_bytes(pack.read_bytes()[:-1] + b"?")
    store = BlobStore(tmp_path)
    assert digest not in store
    store.put(SMALL)
    assert store.get(digest) == SMALL


def test_gc_removes_unreferenced_blobs_except_recently_put_ones(tmp_path):
    now = [0.0]
    store = BlobStore(tmp_path, grace_s=60, clock=lambda: now[0])
    needed, unneeded, refreshed = store.put_many([b"needed", b"unneeded", LARGE])
    now[0] = 100.0
    store.put(LARGE)
    new = store.put(b"new")
    assert store.garbage({needed}) == {unneeded}
    assert store.collect({needed}) == {unneeded}
    assert store.digests() == {needed, refreshed, new}
    with pytest.raises(BlobMissingError):
        store.get(unneeded)


@pytest.mark.parametrize("content", [SMALL, LARGE])
def test_a_deleted_blob_is_gone_and_can_be_put_again(tmp_path, content):
    store = BlobStore(tmp_path)
    digest = store.put(content)
    store.delete(digest)
    assert digest not in store
    store.put(content)
    assert store.get(digest) == content


def test_compaction_moves_the_few_blobs_in_use_and_frees_their_pack(tmp_path):
    packs = PackFiles(tmp_path, pack_bytes=1000)
    blobs = {digest_of(content): content for content in (b"%d" % n * 100 for n in range(10, 40))}
    for digest, content in blobs.items():
        packs.put({digest: content})
    live = dict(list(blobs.items())[::10])
    packs.remove(blobs.keys() - live.keys())
    size = sum(path.stat().st_size for path in tmp_path.iterdir())
    assert packs.compact() > 0
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < size / 2
    packs.close()
    packs = PackFiles(tmp_path, pack_bytes=1000)
    assert all(packs.get(digest) == content for digest, content in live.items())


@pytest.mark.parametrize("live_count", [0, 20])
def test_deleted_blob_leaves_the_disk_even_if_its_pack_is_mostly_in_use(tmp_path, monkeypatch, live_count):
    monkeypatch.setattr(packs_module, "MAX_GARBAGE_AGE_S", 0)
    packs, live = PackFiles(tmp_path), by_digest(*(b"%d" % number for number in range(live_count)))
    packs.put(live | by_digest(b"a secret"))
    packs.remove(by_digest(b"a secret"))
    for _ in range(2):
        packs.compact()
    assert not any(b"a secret" in path.read_bytes() for path in tmp_path.iterdir())
    assert packs.compact() == 0
    packs.close()
    packs = PackFiles(tmp_path)
    assert {digest: packs.get(digest) for digest in packs.iter_digests()} == live and not packs.damaged


def by_digest(*contents):
    return {digest_of(content): content for content in contents}


@pytest.mark.parametrize("content", [b"", SMALL, LARGE])
def test_unsynced_blob_is_readable_immediately_and_durable_after_sync(tmp_path, content):
    store = BlobStore(tmp_path, device=LossyDevice())
    digest = digest_of(content)
    store.stage({digest: content})
    assert digest in store and store.get(digest) == content and store.digests() == {digest}
    assert store.packs.syncs == 0
    store.sync()
    assert store.get(digest) == content
    store.packs._device.power_cut()
    assert BlobStore(tmp_path).get(digest) == content


@pytest.mark.parametrize("content", [SMALL, LARGE])
def test_staging_existing_blob_writes_nothing(tmp_path, content):
    store = BlobStore(tmp_path)
    store.stage(by_digest(content))
    store.sync()
    before = {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")}
    store.stage(by_digest(content))
    store.sync()
    assert {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")} == before


@pytest.mark.parametrize("seed", range(12))
def test_synced_blobs_survive_power_loss_and_log_replay_restores_rest(tmp_path, seed):
    rng = random.Random(seed)
    device = LossyDevice()
    store = BlobStore(tmp_path, device=device)
    store.packs.pack_bytes = 3000
    contents = [rng.randbytes(rng.randrange(1200)) for _ in range(20)] + [rng.randbytes(200_000)]
    rng.shuffle(contents)
    synced = contents[: rng.randrange(len(contents))]
    store.stage(by_digest(*synced))
    store.sync()
    for content in contents[len(synced) :]:
        store.stage(by_digest(content))
    device.power_cut(rng)
    reopened = BlobStore(tmp_path)
    assert reopened.packs.damaged == []
    assert all(reopened.get(digest_of(content)) == content for content in synced)
    assert reopened.missing(by_digest(*contents)) <= set(by_digest(*contents[len(synced) :]))
    reopened.stage(by_digest(*contents))
    assert all(reopened.get(digest_of(content)) == content for content in contents)
    reopened.sync()
    assert all(BlobStore(tmp_path).get(digest_of(content)) == content for content in contents)


def test_damage_to_synced_data_is_not_mistaken_for_torn_tail(tmp_path):
    store = BlobStore(tmp_path)
    store.stage(by_digest(SMALL, b"other"))
    store.sync()
    pack = next((tmp_path / "packs").glob("pack-*"))
    pack.write_bytes(pack.read_bytes()[:40])
    store = BlobStore(tmp_path)
    assert (len(store.packs.damaged), store.packs.torn) == (1, [])


@pytest.mark.parametrize("content", [SMALL, LARGE])
def test_put_makes_unsynced_blob_durable(tmp_path, content):
    device = LossyDevice()
    store = BlobStore(tmp_path, device=device)
    store.stage(by_digest(content))
    store.put(content)
    device.power_cut()
    assert BlobStore(tmp_path).get(digest_of(content)) == content


def test_blobs_lost_in_failed_sync_fail_syncs_until_restaged_or_collected(tmp_path):
    class DataLosingDevice(FailingDevice):
        """A disk that discards data when a sync fails, as a kernel may."""

        def sync(self, fd):
            if self.sync_fails:
                os.pwrite(fd, bytes(os.fstat(fd).st_size), 0)
            super().sync(fd)

    device = DataLosingDevice()
    store = BlobStore(tmp_path, grace_s=-1, device=device)
    contents = by_digest(b"one", b"two", b"three")
    store.stage(contents)
    device.sync_fails = True
    with pytest.raises(BlobsLostError, match="3 blobs"):
        store.sync()
    device.sync_fails = False
    assert store.missing(contents) == contents.keys()
    with pytest.raises(BlobsLostError, match="3 blobs"):
        store.sync()
    store.stage({digest: content for digest, content in contents.items() if content != b"three"})
    with pytest.raises(BlobsLostError, match="1 blobs"):
        store.sync()
    store.collect({digest_of(b"one"), digest_of(b"two")})
    store.sync()
    store.close()
    reopened = BlobStore(tmp_path)
    assert [reopened.get(digest_of(content)) for content in (b"one", b"two")] == [b"one", b"two"]


def test_sync_after_failed_sync_rewrites_blobs_to_new_pack(tmp_path):
    device = FailingDevice()
    store = BlobStore(tmp_path, device=device)
    store.stage(by_digest(SMALL))
    device.sync_fails = True
    for _ in range(2):
        with pytest.raises(StorageError, match=os.strerror(errno.EIO)):
            store.sync()
        assert store.get(digest_of(SMALL)) == SMALL
    device.sync_fails = False
    store.sync()
    packs = sorted((tmp_path / "packs").glob("pack-*"))
    for suspect in packs[:-1]:
        suspect.write_bytes(bytes(suspect.stat().st_size))
    assert BlobStore(tmp_path).get(digest_of(SMALL)) == SMALL


def test_blob_staged_on_full_disk_is_readable_and_later_durable(tmp_path):
    device = FailingDevice()
    store = BlobStore(tmp_path, device=device)
    device.free_bytes = 20
    store.stage(by_digest(b"y" * 100))
    assert store.get(digest_of(b"y" * 100)) == b"y" * 100
    with pytest.raises(StorageFullError):
        store.sync()
    device.free_bytes = None
    store.sync()
    assert BlobStore(tmp_path).get(digest_of(b"y" * 100)) == b"y" * 100


@pytest.mark.parametrize("content", [SMALL, LARGE])
def test_unsynced_blob_can_be_collected(tmp_path, content):
    store = BlobStore(tmp_path, grace_s=-1)
    store.stage(by_digest(content))
    assert store.collect(set()) == {digest_of(content)}
    store.sync()
    assert store.digests() == set() and store.missing({digest_of(content)}) == {digest_of(content)}


def one_blob_per_pack(directory, count):
    """Return open pack files with `count` packs, of which all but the last are marked as synced."""
    packs = PackFiles(directory, pack_bytes=1)
    for content in (b"%d" % number for number in range(count)):
        packs.stage({digest_of(content): content})
    packs.sync()
    return packs


def test_compaction_visits_each_blob_once(tmp_path, monkeypatch):
    packs, visits, decode = one_blob_per_pack(tmp_path, 10), [], packs_module._decode_location
    monkeypatch.setattr(packs_module, "_decode_location", lambda location: visits.append(1) or decode(location))
    assert (packs.compact(), len(visits)) == (0, 10)
    packs.close()


def test_closed_packs_are_not_compacted(tmp_path):
    packs = one_blob_per_pack(tmp_path, 3)
    packs.remove(packs.iter_digests())
    packs.close()
    assert (packs.compact(), len(list(tmp_path.glob("pack-*")))) == (0, 3)


def test_opening_bypasses_the_page_cache_from_the_synced_position_onward(tmp_path, monkeypatch):
    packs, dropped = one_blob_per_pack(tmp_path, 4), []
    packs.stage({digest_of(SMALL): SMALL})
    packs.close()
    monkeypatch.setattr(packs_module, "drop_page_cache", lambda fd: dropped.append(os.fstat(fd).st_ino))
    PackFiles(tmp_path).close()
    assert dropped == [path.stat().st_ino for path in sorted(tmp_path.glob("pack-*"))[3:]]


def test_digest_set_behaves_like_a_sorted_set():
    candidates = [digest_of(b"%d" % number) for number in range(1000)]
    chosen = random.Random(1).choices(candidates, k=1000)
    digests, plain = DigestSet(chosen), set(chosen)
    assert (list(digests), len(digests)) == (sorted(plain), len(plain))
    assert {digest for digest in candidates if digest in digests} == plain


def test_staged_blob_whose_file_was_deleted_is_missing_and_can_be_stored_again(tmp_path):
    store, digest = BlobStore(tmp_path), digest_of(LARGE)
    store.stage({digest: LARGE})
    next((tmp_path / digest[:2]).iterdir()).unlink()
    with pytest.raises(BlobMissingError):
        store.get(digest)
    assert digest not in store
    store.stage({digest: LARGE})
    assert store.get(digest) == LARGE

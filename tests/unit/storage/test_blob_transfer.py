"""Tests of copying blobs between Raft members."""

import random

import pytest

from flurm.storage.blob_transfer import BlobChunk, BlobDownload, read_blob_chunks
from flurm.storage.blobs import BlobStore
from flurm.storage.errors import StorageError


@pytest.fixture
def source(tmp_path):
    return BlobStore(tmp_path / "source")


@pytest.fixture
def target(tmp_path):
    return BlobStore(tmp_path / "target")


def random_blobs(count, seed=3):
    """Return `count` small random blobs, one large blob and one empty blob."""
    rng = random.Random(seed)
    return [rng.randbytes(rng.randrange(3000)) for _ in range(count)] + [rng.randbytes(400_000), b""]


def test_missing_blobs_arrive_in_bounded_responses_and_are_durable(source, target, tmp_path):
    blobs = random_blobs(50)
    digests = source.put_many(blobs)
    target.put_many(blobs[:10])
    copy, responses = BlobDownload(target, digests), []
    while requests := copy.next_requests(7):
        responses.append(read_blob_chunks(source, requests, 100_000))
        copy.receive(responses[-1])
    assert max(sum(len(piece.data) for piece in response) for response in responses) <= 100_000
    assert not {piece.digest for response in responses for piece in response} & set(digests[:10])
    target.sync()
    reopened = BlobStore(tmp_path / "target")
    assert [reopened.get(digest) for digest in digests] == blobs
    assert copy.unavailable == set()


def test_unavailable_blob_is_not_requested_again(source, target):
    (available,) = source.put_many([b"there"])
    copy = BlobDownload(target, [available, "ab" * 32])
    copy.receive(read_blob_chunks(source, copy.next_requests()))
    assert (copy.next_requests(), copy.unavailable) == ([], {"ab" * 32})
    assert target.digests() == {available}


def test_corrupt_blob_is_not_served(source, target, tmp_path):
    (digest,) = source.put_many([b"content"])
    pack = next((tmp_path / "source" / "packs").glob("pack-*"))
    pack.write_bytes(pack.read_bytes().replace(b"content", b"contend"))
    assert read_blob_chunks(source, BlobDownload(target, [digest]).next_requests()) == [BlobChunk(digest, 0, b"", -1)]


def test_blob_corrupted_in_transit_is_discarded_and_requested_again(source, target):
    (digest,) = source.put_many([b"content"])
    copy = BlobDownload(target, [digest])
    copy.receive([BlobChunk(digest, 0, b"contend", 7)])
    assert digest not in target
    copy.receive(read_blob_chunks(source, copy.next_requests()))
    assert target.get(digest) == b"content"


def test_duplicate_and_unrequested_chunks_are_ignored(source, target):
    (digest,) = source.put_many([b"x" * 1000])
    copy = BlobDownload(target, [digest])
    first = read_blob_chunks(source, copy.next_requests(), 600)
    copy.receive(first)
    copy.receive([*first, BlobChunk("cd" * 32, 0, b"y", 1)])
    copy.receive(read_blob_chunks(source, copy.next_requests(), 600))
    assert target.get(digest) == b"x" * 1000
    assert (copy.next_requests(), target.digests()) == ([], {digest})


def test_unreadable_source_raises_storage_error(source, target, tmp_path):
    (digest,) = source.put_many([b"content"])
    next((tmp_path / "source" / "packs").glob("pack-*")).unlink()
    with pytest.raises(StorageError):
        read_blob_chunks(source, BlobDownload(target, [digest]).next_requests())

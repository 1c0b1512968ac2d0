"""Sending, storing and restoring a directory tree."""

import errno
import os
import tracemalloc
import zlib

import pytest

from flurm.trees import listing, store
from flurm.trees.blobs import digest_of
from flurm.trees.calls import CopyError, Pipeline, decode_reply
from flurm.trees.holders import mirror
from flurm.trees.listing import BLOB_BYTES, DIRECTORY, FILE, LINK, Entry, Head
from flurm.trees.messages import Commit, Discard, GetHead, Put, encode
from flurm.trees.packing import ChangedError
from flurm.trees.source import read_file
from flurm.trees.stored import StoredTree
from tests.support.copies import Holder, contents, send, write

LARGE = os.urandom(2 * BLOB_BYTES + 5)


def on_request(holder, operation, action, count=1):
    """Call `action` before the holder's `count`th further request for an operation."""
    seen = []

    def before(request):
        seen.extend([request] * (request["do"] == operation))
        if len(seen) == count and request["do"] == operation:
            action()

    holder.before = before


def disconnect():
    raise CopyError(errno.EHOSTUNREACH, "it does not answer")


def put_page(holder, entries):
    holder.call(Put(name := digest_of(page := listing.encode_page(entries)), page))
    return name


def stored_bytes(holder):
    return sum(path.stat().st_size for path in holder.store.root.glob("*/blobs/*"))


def test_restored_tree_equals_the_original(tree, holder, tmp_path):
    write(tree, {"a/b/c": b"1", "a.b": b"2", "a-": b"", "large": LARGE, "full": LARGE[:BLOB_BYTES], "\udcff\n": b"3"})
    write(tree, {f"many/{number}": b"%d" % number for number in range(3000)})
    (tree / "empty").mkdir()
    (tree / "link").symlink_to("/etc/passwd")
    (tree / "a.b").chmod(0o750)
    with Pipeline(holder.exchange) as call:
        send(tree, call)
    assert holder.restore(tmp_path / "new") == contents(tree)
    for name in ("a.b", "a/b", "large"):
        old, new = (tree / name).stat(), (tmp_path / "new" / name).stat()
        assert (new.st_mode, new.st_mtime_ns) == (old.st_mode, old.st_mtime_ns)


def test_only_changed_files_are_sent(tree, holder):
    write(tree, {"large": LARGE, "kept": LARGE[:100_000], "changed": b"1", "deleted": b"1"})
    send(tree, holder.call)
    write(tree, {"changed": b"22"})
    (tree / "deleted").unlink()
    holder.received = 0
    assert send(tree, holder.call).generation == 2
    assert holder.received < 1000
    assert holder.restore() == contents(tree)


def test_replaced_files_free_their_space(tree, holder):
    write(tree, {"large": LARGE, "packed": LARGE[:1_000_000], "tiny": b"1"})
    send(tree, holder.call)
    write(tree, {"large": b"1", "packed": b"1"})
    assert send(tree, holder.call).size == stored_bytes(holder) < 1000
    assert holder.restore() == contents(tree)


def test_interrupted_copy_keeps_the_generation_and_continues(tree, holder):
    write(tree, {"weights": b"old"})
    send(tree, holder.call)
    write(tree, {"weights": LARGE})
    on_request(holder, "put", disconnect, count=3)
    with pytest.raises(CopyError):
        send(tree, holder.call)
    assert holder.restore() == {"weights": b"old"}
    holder.received = 0
    send(tree, holder.call)
    assert holder.received < 1000 and holder.restore() == {"weights": LARGE}


def test_pipeline_reports_a_failed_put_before_the_commit(tree, holder):
    write(tree, {"weights": LARGE})
    on_request(holder, "put", disconnect, count=4)
    with Pipeline(holder.exchange) as call, pytest.raises(CopyError, match="does not answer"):
        send(tree, call)
    assert holder.call(GetHead()).generation == 0


def test_file_that_is_overwritten_while_it_is_read_makes_no_generation(tree, holder):
    write(tree, {"weights": LARGE})
    on_request(holder, "put", lambda: write(tree, {"weights": LARGE[::-1]}), count=2)
    with pytest.raises(ChangedError, match="weights"):
        send(tree, holder.call)
    assert (holder.restore(), stored_bytes(holder) < 1000) == ({}, True)


def test_large_file_that_is_replaced_by_a_rename_while_it_is_read_is_still_copied(tree, holder):
    write(tree, {"weights": LARGE})
    write(tree.parent, {"next": b"new"})
    on_request(holder, "put", lambda: (tree.parent / "next").replace(tree / "weights"), count=2)
    send(tree, holder.call)
    assert holder.restore() == {"weights": LARGE}


def test_memory_does_not_grow_with_the_size_of_a_file(tree, holder):
    with (tree / "weights").open("wb") as file:
        file.truncate(24 * BLOB_BYTES)
    tracemalloc.start()
    try:
        send(tree, holder.call)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 6 * BLOB_BYTES


def test_renamed_files_are_not_sent_again(tree, holder):
    write(tree, {"a/large": LARGE, "a/small": LARGE[:50_000], "other": LARGE[:900_000]})
    send(tree, holder.call)
    (tree / "a").rename(tree / "b")
    holder.received = 0
    send(tree, holder.call)
    assert holder.received < 1000 and holder.restore() == contents(tree)


def test_file_with_the_same_size_inode_and_crc_is_not_mistaken_for_its_earlier_version(tree, holder):
    for content in (b"first", b"other"):
        write(tree, {"record": content + zlib.crc32(content).to_bytes(4, "little")})
        os.utime(tree / "record", ns=(0, len(holder.tree.pages)))
        send(tree, holder.call)
    assert holder.restore() == contents(tree)


def test_previous_generation_stays_until_it_is_replaced_or_its_room_is_needed(tree, holder):
    def commit(text, previous):
        write(tree, {"weights": text})
        head = send(tree, holder.call, Commit(previous=previous))
        return head.previous and read_file(StoredTree(holder.call, head.previous.pages), "weights", 9)[1]

    assert [commit(b"1", "replace"), commit(b"22", "replace"), commit(b"333", "keep")] == [None, b"1", b"1"]
    assert [commit(b"4", "replace"), commit(b"55", "drop"), commit(b"666", "replace")] == [b"333", None, b"55"]
    holder.call(Discard())
    assert holder.call(GetHead()).previous is None and holder.restore() == {"weights": b"666"}


def test_restore_replaces_what_is_in_the_way_and_follows_no_link(tree, holder, tmp_path):
    write(tree, {"directory/file": b"1", "file": b"2"})
    send(tree, holder.call)
    write(tmp_path, {"new/file/inner": b"x", "new/extra": b"x", "outside/file": b"x"})
    (tmp_path / "new/directory").symlink_to(tmp_path / "outside")
    assert holder.restore(tmp_path / "new") == contents(tree)
    assert contents(tmp_path / "outside") == {"file": b"x"}


@pytest.mark.parametrize(
    "entries",
    [
        [Entry(FILE, "../file")],
        [Entry(FILE, "/file")],
        [Entry(DIRECTORY, ".."), Entry(FILE, "../file")],
        [Entry(LINK, "link", target=".."), Entry(FILE, "link/file")],
        [Entry(DIRECTORY, "link"), Entry(LINK, "link", target=".."), Entry(FILE, "link/file")],
    ],
)
def test_listing_that_leads_out_of_the_directory_is_refused(holder, tmp_path, entries):
    holder.call(Commit([put_page(holder, entries)]))
    with pytest.raises(CopyError, match="listing of the copy is invalid"):
        holder.restore()
    assert not (tmp_path / "file").exists()


def test_generation_without_all_of_its_blobs_is_refused(holder):
    page = put_page(holder, [Entry(FILE, "a", size=1, blobs=["1" * 24])])
    with pytest.raises(CopyError, match="incomplete"):
        holder.call(Commit([page]))


def test_earlier_sender_cannot_replace_the_generation_of_a_later_one(tree, holder):
    write(tree, {"weights": b"run 1"})
    send(tree, holder.call, Commit(epoch=1))
    write(tree, {"weights": b"old run"})
    with pytest.raises(CopyError, match="later sender"):
        send(tree, holder.call, Commit(epoch=0))
    assert holder.restore() == {"weights": b"run 1"}


def test_remains_of_an_interrupted_writer_are_not_restored(tree, holder):
    write(tree, {"weights": b"whole"})
    send(tree, holder.call)
    write(tree, {"weights": b"to"})
    head = send(tree, holder.call, Commit(is_whole=False))
    assert holder.restore() == {"weights": b"whole"}
    assert [entry.size for entry in StoredTree(holder.call, head.latest_pages).entries()] == [0, 2]


def test_copy_without_room_fails_and_deletes_no_generation(tree, holder, monkeypatch):
    write(tree, {"weights": b"old"})
    send(tree, holder.call)
    write(tree, {"weights": LARGE})
    on_request(holder, "put", lambda: monkeypatch.setattr(store, "reserve_bytes", lambda size: size), count=3)
    with pytest.raises(CopyError, match="no room"):
        send(tree, holder.call)
    assert (holder.restore(), stored_bytes(holder) < 1000) == ({"weights": b"old"}, True)


def test_missing_directory_is_not_copied_as_an_empty_one(tree, holder):
    with pytest.raises(FileNotFoundError):
        send(tree / "missing", holder.call)


def test_mirror_gives_another_holder_the_generation(tree, holder, tmp_path):
    write(tree, {"large": LARGE, "small": b"1"})
    send(tree, holder.call)
    mirror(holder.call, holder.call(GetHead()), (other := Holder(tmp_path / "other")).call)
    assert other.restore() == contents(tree)


@pytest.mark.parametrize(
    "request_",
    [{"do": "get", "blob": "../head"}, {"do": "put", "blob": "/x"}, {"do": "commit", "pages": 1}, {"do": "x"}, {}],
)
def test_malformed_request_is_refused(holder, request_):
    with pytest.raises(CopyError, match="request is invalid"):
        decode_reply(holder.exchange(encode(request_)), Head)


def test_store_is_private(holder):
    assert holder.store.root.stat().st_mode & 0o777 == 0o700

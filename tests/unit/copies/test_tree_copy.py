"""Sending, storing and restoring a directory tree."""

import errno
import os
import tracemalloc

import pytest

from flurm.util.tree_copy import listing, store
from flurm.util.tree_copy.blobs import digest_of
from flurm.util.tree_copy.calls import BLOB_BYTES, CopyError, Pipeline
from flurm.util.tree_copy.listing import DIRECTORY, FILE, LINK, Entry
from flurm.util.tree_copy.sending import ChangedError, mirror, send_tree
from tests.support.copies import Holder, contents, write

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
    holder.call({"do": "put", "blob": (name := digest_of(page := listing.encode_page(entries)))}, page)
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
        send_tree(str(tree), call)
    assert holder.restore(tmp_path / "new") == contents(tree)
    for name in ("a.b", "a/b", "large"):
        old, new = (tree / name).stat(), (tmp_path / "new" / name).stat()
        assert (new.st_mode, new.st_mtime_ns) == (old.st_mode, old.st_mtime_ns)


def test_only_changed_files_are_sent(tree, holder):
    write(tree, {"large": LARGE, "kept": LARGE[:100_000], "changed": b"1", "deleted": b"1"})
    send_tree(str(tree), holder.call)
    write(tree, {"changed": b"22"})
    (tree / "deleted").unlink()
    holder.received = 0
    assert send_tree(str(tree), holder.call).head.generation == 2
    assert holder.received < 1000
    assert holder.restore() == contents(tree)


def test_replaced_files_free_their_space(tree, holder):
    write(tree, {"large": LARGE, "packed": LARGE[:1_000_000], "tiny": b"1"})
    send_tree(str(tree), holder.call)
    write(tree, {"large": b"1", "packed": b"1"})
    assert send_tree(str(tree), holder.call).head.size == stored_bytes(holder) < 1000
    assert holder.restore() == contents(tree)


def test_interrupted_copy_keeps_the_generation_and_continues(tree, holder):
    write(tree, {"weights": b"old"})
    send_tree(str(tree), holder.call)
    write(tree, {"weights": LARGE})
    on_request(holder, "put", disconnect, count=3)
    with pytest.raises(CopyError):
        send_tree(str(tree), holder.call)
    assert holder.restore() == {"weights": b"old"}
    holder.received = 0
    send_tree(str(tree), holder.call)
    assert holder.received < 1000 and holder.restore() == {"weights": LARGE}


def test_pipeline_reports_a_failed_put_before_the_commit(tree, holder):
    write(tree, {"weights": LARGE})
    on_request(holder, "put", disconnect, count=4)
    with Pipeline(holder.exchange) as call, pytest.raises(CopyError, match="does not answer"):
        send_tree(str(tree), call)
    assert listing.read_head(holder.call).generation == 0


def test_file_that_is_overwritten_while_it_is_read_makes_no_generation(tree, holder):
    write(tree, {"weights": LARGE})
    on_request(holder, "put", lambda: write(tree, {"weights": LARGE[::-1]}), count=2)
    with pytest.raises(ChangedError, match="weights"):
        send_tree(str(tree), holder.call)
    assert (holder.restore(), stored_bytes(holder) < 1000) == ({}, True)


def test_large_file_that_is_replaced_by_a_rename_while_it_is_read_is_still_copied(tree, holder):
    write(tree, {"weights": LARGE})
    write(tree.parent, {"next": b"new"})
    on_request(holder, "put", lambda: (tree.parent / "next").replace(tree / "weights"), count=2)
    send_tree(str(tree), holder.call)
    assert holder.restore() == {"weights": LARGE}


def test_memory_does_not_grow_with_the_size_of_a_file(tree, holder):
    with (tree / "weights").open("wb") as file:
        file.truncate(24 * BLOB_BYTES)
    tracemalloc.start()
    try:
        send_tree(str(tree), holder.call)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 6 * BLOB_BYTES


def test_originals_are_not_sent_and_stay_in_a_restore(tree, holder, tmp_path):
    snapshot = {"code": LARGE[:50_000], "edited": b"1", "deleted": b"1"}
    write(tree, snapshot)
    originals = {entry.path: entry.version for entry in listing.walk(str(tree))}
    write(tree, {"edited": b"22"})
    (tree / "deleted").unlink()
    send_tree(str(tree), holder.call, originals=originals)
    write(tmp_path / "new", snapshot)
    assert holder.received < 1000
    assert holder.restore(tmp_path / "new") == contents(tree)


def test_restore_replaces_what_is_in_the_way_and_follows_no_link(tree, holder, tmp_path):
    write(tree, {"directory/file": b"1", "file": b"2"})
    send_tree(str(tree), holder.call)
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
    holder.call({"do": "commit", "pages": [put_page(holder, entries)]}, b"")
    with pytest.raises(CopyError, match="listing of the copy is invalid"):
        holder.restore()
    assert not (tmp_path / "file").exists()


def test_generation_without_all_of_its_blobs_is_refused(holder):
    page = put_page(holder, [Entry(FILE, "a", size=1, blobs=["1" * 24])])
    with pytest.raises(CopyError, match="incomplete"):
        holder.call({"do": "commit", "pages": [page]}, b"")


def test_earlier_sender_cannot_replace_the_generation_of_a_later_one(tree, holder):
    write(tree, {"weights": b"run 1"})
    send_tree(str(tree), holder.call, commit={"epoch": 1})
    write(tree, {"weights": b"old run"})
    with pytest.raises(CopyError, match="later sender"):
        send_tree(str(tree), holder.call, commit={"epoch": 0})
    assert holder.restore() == {"weights": b"run 1"}


def test_remains_of_an_interrupted_writer_are_not_restored(tree, holder):
    write(tree, {"weights": b"whole"})
    send_tree(str(tree), holder.call)
    write(tree, {"weights": b"to"})
    head = send_tree(str(tree), holder.call, commit={"is_whole": False}).head
    assert holder.restore() == {"weights": b"whole"}
    assert [entry.size for entry in listing.read_entries(holder.call, head.latest_pages)] == [0, 2]


def test_copy_without_room_fails_and_deletes_no_generation(tree, holder, monkeypatch):
    write(tree, {"weights": b"old"})
    send_tree(str(tree), holder.call)
    write(tree, {"weights": LARGE})
    on_request(holder, "put", lambda: monkeypatch.setattr(store, "reserve_bytes", lambda size: size), count=3)
    with pytest.raises(CopyError, match="no room"):
        send_tree(str(tree), holder.call)
    assert (holder.restore(), stored_bytes(holder) < 1000) == ({"weights": b"old"}, True)


def test_missing_directory_is_not_copied_as_an_empty_one(tree, holder):
    with pytest.raises(FileNotFoundError):
        send_tree(str(tree / "missing"), holder.call)


def test_mirror_gives_another_holder_the_generation(tree, holder, tmp_path):
    write(tree, {"large": LARGE, "small": b"1"})
    send_tree(str(tree), holder.call)
    mirror(holder.call, listing.read_head(holder.call), (other := Holder(tmp_path / "other")).call)
    assert other.restore() == contents(tree)


@pytest.mark.parametrize(
    "request_",
    [{"do": "get", "blob": "../head"}, {"do": "put", "blob": "/x"}, {"do": "commit", "pages": 1}, {"do": "x"}, {}],
)
def test_malformed_request_is_refused(holder, request_):
    with pytest.raises(CopyError, match="request is invalid"):
        holder.call(request_, b"")


def test_store_is_private(holder):
    assert holder.store.root.stat().st_mode & 0o777 == 0o700

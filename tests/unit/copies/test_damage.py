"""Whatever happens to a holder's files, a reader gets the right bytes or an error, and one intact holder repairs it."""

import os
import random
import shutil

import pytest

from flurm.node.copies import scrubbing
from flurm.node.copies.output_store import OutputStore
from flurm.node.data_sets.cache import Cache
from flurm.trees import blob_files, holders, packing, restoring
from flurm.trees.calls import CopyError, direct
from flurm.trees.holders import mirror
from flurm.trees.listing import BLOB_BYTES
from flurm.trees.messages import Put
from flurm.trees.packing import MAX_PACKED_BYTES
from flurm.trees.stored import StoredTree
from protocol.job_copies import OutputHeader
from protocol.job_output import CHUNK_BYTES
from tests.support.copies import HARMS, Holder, contents, send, write
from tests.thorough import THOROUGH

SIZES = (0, 1, 5000, MAX_PACKED_BYTES + 1, BLOB_BYTES, BLOB_BYTES + 1)


def fill(tree, rng):
    names = (f"{rng.choice(['', 'a/', 'a/b/'])}{number}" for number in range(5))
    write(tree, {name: rng.randbytes(rng.choice(SIZES)) for name in names} | {"small": rng.randbytes(9)})


def blobs_of(holder):
    return sorted((holder.store.root / holder.name / "blobs").iterdir())


def scrub(holder):
    spool_dir, store = holder.store.root.parent, holder.store
    (spool_dir / scrubbing.RECORD_NAME).unlink(missing_ok=True)
    scrubbing.scrub_if_due(spool_dir, store, OutputStore(store.root / "_output"), Cache(spool_dir, list), lambda: None)


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("is_numbered", [False, True])
def test_each_damaged_blob_is_refused_and_then_sent_again(tree, holder, harm, is_numbered, monkeypatch):
    monkeypatch.setattr(packing, "MAX_NAMED_CHUNKS", 1 if is_numbered else 9)
    fill(tree, rng := random.Random(f"{harm} {is_numbered}"))
    write(tree, {"large": rng.randbytes(BLOB_BYTES + 9)})
    send(tree, holder.call)
    for blob in blobs_of(holder):
        HARMS[harm](blob, rng)
        shutil.rmtree(holder.store.root / blob_files.EQUAL_DIR, ignore_errors=True)  # A deleted blob is there too.
        with pytest.raises(CopyError, match=r"^(a/|[0-9]|large|small|the list of files).* is damaged"):
            holder.restore()
        assert list(holder.store.list_damaged()) == [holder.name] and blob_files.last_damage_s(holder.store.root)
        holder.received = 0
        send(tree, holder.call)
        assert holder.received <= BLOB_BYTES + 5000
        assert (holder.restore(), holder.store.list_damaged()) == (contents(tree), {})


@pytest.mark.parametrize("seed", range(40))
def test_damaged_head_gives_the_right_files_or_an_error(tree, holder, seed):
    write(tree, {"a": b"1"})
    digest = holders.digest_of(send(tree, holder.call).pages)
    rng = random.Random(seed)
    HARMS["change" if seed > 2 else list(HARMS)[seed]](holder.store.root / holder.name / "head", rng)
    try:
        call, head = holders.connect({"n1": holder.call}, digest)
    except CopyError as error:
        assert "n1: " in str(error)
    else:
        assert [entry.path for entry in StoredTree(call, head.pages).entries()] == ["", "a"]


@pytest.mark.parametrize("seed", range(6 if THOROUGH else 2))
def test_two_holders_with_different_damage_give_the_tree_and_repair_each_other(tree, holder, tmp_path, seed):
    fill(tree, rng := random.Random(seed))
    head, other = send(tree, holder.call), Holder(tmp_path / "other")
    mirror(holder.call, head, other.call)
    for pair in zip(blobs_of(holder), blobs_of(other), strict=True):
        rng.choice(list(HARMS.values()))(rng.choice(pair), rng)
    call, head = holders.connect({"n1": holder.call, "n2": other.call}, holders.digest_of(head.pages))
    (restored := tmp_path / "restored").mkdir()
    restoring.restore_tree(StoredTree(call, head.pages), str(restored))
    assert contents(restored) == contents(tree)
    for each in (holder, other):
        scrub(each)
        mirror(call, head, each.call)
        assert (each.restore(), each.store.list_damaged()) == (contents(tree), {})


def test_damage_on_every_holder_names_the_file(tree, holder, tmp_path):
    write(tree, {"weights": os.urandom(2 * MAX_PACKED_BYTES)})
    head, other = send(tree, holder.call), Holder(tmp_path / "other")
    mirror(holder.call, head, other.call)
    for each in (holder, other):
        HARMS["change"](max(blobs_of(each), key=lambda path: path.stat().st_size), random.Random(0))
    call, _ = holders.connect({"n1": holder.call, "n2": other.call}, holders.digest_of(head.pages))
    with pytest.raises(CopyError, match=r"weights is damaged: n1: .*; n2: "):
        list((source := StoredTree(call, head.pages)).read_entries(source.entries()))
    assert len(list(tmp_path.glob(f"*/{blob_files.DAMAGED_DIR}/copy/*"))) == 2


def test_reader_finds_the_damage_that_happens_on_the_way(tree, holder):
    write(tree, {"a": b"0.001"})
    send(tree, holder.call)
    holder.call = direct(lambda request: holder.exchange(request).replace(b"\n0.001", b"\n0.009"))
    with pytest.raises(CopyError, match="a is damaged"):
        holder.restore()


@pytest.mark.parametrize("harm", HARMS)
def test_weekly_pass_finds_damage_in_every_copy_that_shares_it(tree, holder, harm):
    write(tree, {"weights": os.urandom(2 * MAX_PACKED_BYTES)})
    for each in (holder, other := Holder(holder.store.root, "other")):
        send(tree, each.call)
    scrub(holder)
    assert holder.store.list_damaged() == {} and not blob_files.last_damage_s(holder.store.root)
    HARMS[harm](max(blobs_of(holder), key=lambda path: path.stat().st_size), random.Random(0))
    scrub(holder)
    # A deleted link is replaced by another to the same content.
    assert list(holder.store.list_damaged()) == ([] if harm == "delete" else ["copy", "other"])
    send(tree, holder.call)
    assert holder.store.list_damaged() == {} and other.restore() == contents(tree)


def test_pass_continues_after_a_restart_and_then_rests_for_a_week(tree, holder, monkeypatch):
    for name in ("a", "b"):
        Holder(holder.store.root, name)
    spool_dir, checked = holder.store.root.parent, []

    def check(name, pause, shared_inodes):
        checked.append(name)
        if checked == ["a", "b"]:
            raise KeyboardInterrupt

    monkeypatch.setattr(holder.store, "check", check)
    arguments = spool_dir, holder.store, OutputStore(spool_dir / "none"), Cache(spool_dir, list), lambda: None
    with pytest.raises(KeyboardInterrupt):
        scrubbing.scrub_if_due(*arguments)
    for _ in range(2):
        scrubbing.scrub_if_due(*arguments)
    assert checked == ["a", "b", "b", "copy"]
    monkeypatch.setattr("flurm.util.scrub_pace.INTERVAL_S", 0)
    scrubbing.scrub_if_due(*arguments)
    assert checked[4:] == ["a", "b", "copy"]


def test_damage_that_a_reader_meets_starts_one_pass_per_hour(tree, holder, monkeypatch):
    spool_dir, other, rng = holder.store.root.parent, Holder(holder.store.root, "other"), random.Random(0)
    arguments = spool_dir, holder.store, OutputStore(spool_dir / "none"), Cache(spool_dir, list), lambda: None
    for each in (holder, other):
        write(tree, {"weights": rng.randbytes(5000)})
        send(tree, each.call)
    scrubbing.scrub_if_due(*arguments)
    for blob in (*blobs_of(holder), *blobs_of(other)):
        HARMS["change"](blob, rng)
    with pytest.raises(CopyError):
        holder.restore()
    scrubbing.scrub_if_due(*arguments)
    assert list(holder.store.list_damaged()) == ["copy", "other"]

    checked = []
    monkeypatch.setattr(holder.store, "check", lambda name, *_: checked.append(name))
    monkeypatch.setattr(scrubbing, "last_damage_s", lambda root: 1)
    scrubbing.scrub_if_due(*arguments)
    assert checked == []
    monkeypatch.setattr(scrubbing, "EXTRA_PASS_INTERVAL_S", 0)
    for _ in range(2):
        scrubbing.scrub_if_due(*arguments)
    assert checked == ["copy", "other"]


def test_blob_that_does_not_match_its_name_is_not_stored(holder):
    with pytest.raises(CopyError, match="does not match its name"):
        holder.call(Put("0" * 24, b"data"))


def test_equal_content_of_one_user_is_sent_and_stored_once(tree, holder):
    write(tree, {"weights": os.urandom(BLOB_BYTES + 9), "code": os.urandom(50_000)})
    send(tree, holder.call)
    (tree / "weights").rename(tree / "renamed")
    (tree / "code").chmod(0o700)
    holder.received, other, bobs = 0, Holder(holder.store.root, "other"), Holder(holder.store.root, "bobs", "bob")
    for each in (holder, other, bobs):
        send(tree, each.call)
    assert holder.received + other.received < 2000 < BLOB_BYTES < bobs.received
    holder.store.remove(holder.name)
    assert other.restore() == contents(tree)
    for each in (other, bobs):
        each.store.remove(each.name)
    assert not [path for path in holder.store.root.rglob("*") if path.is_file()]


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("seed", range(3))
def test_copy_of_output_gives_the_right_bytes_or_an_error(tmp_path, harm, seed):
    rng, store, text = random.Random(seed), OutputStore(tmp_path / "copies/_output"), b""

    def append(offset, piece):
        header = OutputHeader(7, "n1", "stdout", "alice", "job-7-output", 0, "out", 0, offset + len(piece), False)
        assert store.append([(header, offset)], piece) == [True]
        return header

    for _ in range(4):
        header = append(len(text), piece := rng.randbytes(rng.choice([1, 700_000, CHUNK_BYTES])))
        text += piece
        assert store.read(header, offset := rng.randrange(len(text))) == text[offset : offset + CHUNK_BYTES]
    HARMS[harm](tmp_path / "copies/_output/7.n1.stdout", rng)
    with pytest.raises(CopyError, match="damaged"):
        for offset in range(0, len(text), 300_000):
            assert store.read(header, offset) == text[offset : offset + CHUNK_BYTES]
    assert [each.job_id for each in store.list_damaged()] == [7]
    store.check(append(0, text), lambda: None)
    assert store.list_damaged() == []


def test_output_that_a_power_failure_has_cut_off_is_sent_again_without_blaming_the_disk(tmp_path):
    store, header = (
        OutputStore(tmp_path / "_output"),
        OutputHeader(7, "n1", "stdout", "a", "job-7-output", 0, "", 0, 3, True),
    )
    store.append([(header, 0)], b"one")
    (tmp_path / "_output/7.n1.stdout").write_bytes(b"")
    store.check(header, lambda: None)  # Its time is 0, and so before this boot.
    assert len(store.list_damaged()) == 1 and not blob_files.last_damage_s(tmp_path)

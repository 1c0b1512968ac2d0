"""Whichever file of a store is damaged, a read is right or an error that names it, and nothing intact is deleted.

The files are found by walking the store, so a new kind of file is covered too.
"""

import json
import os
import random
import shutil
from types import SimpleNamespace

import pytest

from flurm.node import job_directory, spool
from flurm.node.copies import scrubbing
from flurm.node.copies.cleanup import CopyCleaner
from flurm.node.copies.output_store import OutputStore
from flurm.node.daemon.allocation_check import JobPhase
from flurm.node.data_sets import disks, holding, metadata
from flurm.node.data_sets.cache import Cache
from flurm.trees import blob_files
from flurm.trees.calls import CopyError
from flurm.trees.messages import Commit, Discard, Open
from flurm.trees.store import Store
from flurm.util import sealed_json
from protocol.data_sets import VersionInfo
from protocol.directory_cleanup import Request
from protocol.job_copies import OutputHeader
from tests.support.copies import HARMS, Holder, contents, send, write
from tests.thorough import THOROUGH

DATA = holding.PREFIX + "a" * 24
LABELS = {
    "job-1-abcdef.0": {"job_id": 1, "node": "n1", "run": 0},
    "job-2-abcdef.0": {"job_id": 2, "node": "n1", "run": 0, "is_final": True},
    DATA: {"data_set": "corpus"},
}
TEXT = b"loss 0.25\n" * 9


def header_of(job_id):
    return OutputHeader(job_id, "n1", "stdout", "alice", f"job-{job_id}-output", 0, "out", 0, len(TEXT), True)


class Node:
    """A holder of two jobs' files and a data set, and their originals."""

    def __init__(self, top, rng):
        self.top, self.spool_dir = top, top / "spool"
        self.spool_dir.mkdir(parents=True)
        self.store, self.outputs = Store(self.spool_dir / "copies"), OutputStore(self.spool_dir / "copies/_output")
        self.cache, self.holders = Cache(self.spool_dir, list), {name: Holder(self.store.root, name) for name in LABELS}
        for name in LABELS:
            write(top / name, {"model/weights": rng.randbytes(3000), "step": name.encode()})
        self.send_all()

    def send_all(self):
        for name, holder in self.holders.items():
            holder.call(Open("alice", 0, LABELS[name]))
            send(self.top / name, holder.call, Commit(labels=LABELS[name]))
        self.outputs.append([(header_of(1), 0), (header_of(2), 0)], 2 * TEXT)

    def read_all(self):
        """Check all that can be read, and return the errors."""
        errors = []
        for name, holder in self.holders.items():
            try:
                assert holder.restore(self.top / os.urandom(4).hex()) == contents(self.top / name)
            except CopyError as error:
                errors.append(str(error))
        for job_id in (1, 2):
            try:
                header = self.outputs.header(job_id, "n1", "stdout")
                assert (header.owner, self.outputs.read(header, 0)) == ("alice", TEXT)
            except CopyError as error:
                errors.append(str(error))
        return errors

    def look_after(self):
        """Do all that a node does by itself, and return the directories that `flurm clean` would list."""
        (self.spool_dir / scrubbing.RECORD_NAME).unlink(missing_ok=True)
        scrubbing.scrub_if_due(self.spool_dir, self.store, self.outputs, self.cache, lambda: None)
        self.store.list_damaged()
        for version_id, head in holding.list_heads(self.store).items():
            if not head.generation:
                holding.remove_unfinished(self.store, version_id)
        cleaner = CopyCleaner(self.store, self.outputs, lambda job_id: JobPhase.FINISHED, lambda job_ids: {})
        return {each.name for each in cleaner.answer(Request(), "alice".__eq__).directories}

    def list_files(self):
        return sorted(path.relative_to(self.store.root) for path in self.store.root.rglob("*") if path.is_file())

    def list_blobs(self):
        return {(path.parts[0], path.name) for path in self.list_files() if path.parts[1] == "blobs"}

    def describe(self):
        return disks.describe_damage(self.store, self.cache)

    def make_old(self):
        """Give the heads the form of release 0.5.0."""
        for name in LABELS:
            (head := self.store.root / name / "head").write_bytes(head.read_bytes().rstrip())
            head.with_name("spare").unlink()


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("seed", range(8 if THOROUGH else 1))
def test_damage_to_any_file_of_a_holder_is_found_reported_and_repaired(tmp_path, harm, seed):
    node, rng = Node(tmp_path, random.Random(seed)), random.Random(seed)
    for path in node.list_files():
        blobs = node.list_blobs()
        HARMS[harm](node.store.root / path, rng)
        errors, listed = node.read_all(), node.look_after()
        assert len(errors) <= 1 and all("damaged" in text for text in errors), path
        assert not errors or any(name in errors[0] for name in (path.name, "step", "weights", "list of files")), path
        assert {"job-1-abcdef", "job-2-abcdef"} <= listed
        assert {blob for _, blob in blobs - node.list_blobs()} <= {path.name}
        assert ("not repaired" in node.describe()) == bool(errors), path
        node.send_all()
        assert node.read_all() == [] and node.look_after() and "not repaired" not in node.describe(), path


@pytest.mark.parametrize("harm", [*HARMS, "name", "label"])
@pytest.mark.parametrize("name", ["job-1-abcdef.0", DATA])
def test_copy_that_has_lost_its_head_keeps_its_blobs_until_it_is_sent_again(tmp_path, harm, name):
    node = Node(tmp_path, rng := random.Random(harm))
    head, blobs, holder = node.store.root / name / "head", node.list_blobs(), node.holders[name]
    if harm in HARMS:
        HARMS[harm](head, rng), os.truncate(head.with_name("spare"), 9)
        if harm == "truncate":
            os.truncate(head, 20)
    else:
        node.make_old()
        old, new = (b"job_id", b"job_ie") if harm == "label" and name != DATA else (b'"pages"', b'"pager"')
        head.write_bytes(head.read_bytes().replace(old, new))
    (error,) = node.read_all()
    assert f"{name}/head is damaged" in error and "job-2-abcdef" in node.look_after()
    for _ in range(2):
        assert node.list_blobs() == blobs and f"not repaired yet: {head.parent};" in node.describe()
        holder.call(Open("alice", 0, LABELS[name])), holder.call(Discard()), node.look_after()
    holder.received = 0
    node.send_all()
    assert (node.read_all(), holder.received) == ([], 0)
    assert node.look_after() and "have been repaired" in node.describe()


def test_heads_of_release_0_5_0_get_a_checksum_and_a_spare(tmp_path):
    (node := Node(tmp_path, random.Random(0))).make_old()
    assert node.read_all() == [] and node.look_after() and node.describe() == ""
    (node.store.root / DATA / "head").unlink()
    assert node.read_all() == []


def test_damaged_record_of_a_jobs_directory_is_refused_kept_and_named(tmp_path):
    node = Node(tmp_path, random.Random(0))
    (node.spool_dir / job_directory.RECORDS_DIR).mkdir()
    job_directory.save(node.spool_dir, {"path": "/home/job-3-abcdef", "uid": 1001})
    record = node.spool_dir / job_directory.RECORDS_DIR / "job-3-abcdef"
    record.write_bytes(record.read_bytes().replace(b"1001", b"1003"))
    node.look_after()
    assert spool.read_record(record.parent, record.name) is None and f"not repaired yet: {record}" in node.describe()


def test_no_single_damage_changes_a_sealed_value():
    data = sealed_json.dumps(value := {"uid": 1001, "pages": ["a b"]})
    flipped = (data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :] for at in range(len(data)) for bit in range(8))
    for damaged in (*flipped, *(data[:length] for length in range(len(data)))):
        try:
            assert sealed_json.loads(damaged) == value
        except ValueError:
            continue
    assert sealed_json.loads(data) == json.loads(data) == value


@pytest.fixture
def cached(tmp_path):
    """A version in a node's cache, and its source."""
    write(tmp_path / "corpus", {"rows": b"12345", "images/a": b"a", "images/b": b"b"})
    send(tmp_path / "corpus", (holder := Holder(tmp_path / "copies")).call)
    version = VersionInfo("a" * 24, "alice", "corpus", 1, False, 7, 5, "", 0, [], "")
    (cache := Cache(tmp_path, list)).fetch(version, holder.tree, lambda size: None)
    for path in (directory := cache.root / version.id, *directory.rglob("*")):
        path.chmod(0o755)  # Root need not do this.
    return SimpleNamespace(directory=directory, files=directory / "files", source=holder.tree)


CHANGES = {
    "edit": (lambda files: (files / "rows").write_bytes(b"12346"), "rows"),
    "delete": (lambda files: shutil.rmtree(files / "images"), "images"),
    "rename": (lambda files: (files / "images/a").rename(files / "images/c"), "images/a"),
    "replace": (lambda files: [(files / "rows").unlink(), write(files, {"rows/1": b"1"})], "rows"),
    "add": (lambda files: write(files, {"images/labels.cache": b"1", "__pycache__/a.pyc": b"1"}), None),
}


@pytest.mark.parametrize("change", CHANGES)
def test_next_job_gets_the_stored_version_after_a_job_has_changed_the_cache(tmp_path, cached, change):
    assert metadata.check(cached.directory) == []
    CHANGES[change][0](cached.files)
    assert next(iter(metadata.check(cached.directory)), None) == CHANGES[change][1]
    if CHANGES[change][1]:
        metadata.repair(cached.directory, cached.source)
    assert (metadata.check(cached.directory), contents(cached.files)) == ([], contents(tmp_path / "corpus"))
    assert not blob_files.last_damage_s(tmp_path / "copies")


@pytest.mark.parametrize("seed", range(30))
def test_damage_to_the_record_of_a_cached_version_costs_no_file(tmp_path, cached, seed):
    rng = random.Random(seed)
    rng.choice([*HARMS.values()])(cached.directory.with_suffix(".stats"), rng)
    if metadata.check(cached.directory):
        metadata.repair(cached.directory, cached.source)
    assert (metadata.check(cached.directory), contents(cached.files)) == ([], contents(tmp_path / "corpus"))


def test_version_that_jobs_keep_using_is_reread_each_day(tmp_path, cached, monkeypatch):
    store, cache = Store(tmp_path / "copies"), Cache(tmp_path, list)
    monkeypatch.setattr(cache, "find", lambda version_id: True)
    scrubbing.check_used_versions(store, cache, lambda: None)
    status = (rows := cached.files / "rows").stat()
    rows.write_bytes(b"12346"), os.utime(rows, ns=(0, status.st_mtime_ns))
    scrubbing.check_used_versions(store, cache, lambda: None)
    assert metadata.check(cached.directory) == []
    os.utime(cached.directory.with_suffix(".sums"), (0, status.st_mtime - 2 * scrubbing.USED_INTERVAL_S))
    scrubbing.check_used_versions(store, cache, lambda: None)
    assert metadata.check(cached.directory) == ["rows"] and blob_files.last_damage_s(store.root)

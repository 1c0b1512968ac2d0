"""The snapshots, job directories, copies and data sets that earlier releases stored still open, and get checksums."""

import json
import os
import random
import tarfile

import pytest

from flurm.client.cp.places import Place
from flurm.client.cp.transfer import Copier, open_local
from flurm.client.cp.whole_saves import locate
from flurm.jobdir.unpack import unpack
from flurm.node.copies import scrubbing
from flurm.node.copies.output_store import OutputStore
from flurm.node.data_sets import checksums, holding, metadata
from flurm.node.data_sets.cache import Cache
from flurm.storage.code_store import open_store
from flurm.trees import holders, restoring
from flurm.trees.calls import CopyError
from flurm.trees.holders import mirror
from flurm.trees.listing import OMITTED
from flurm.trees.messages import GetHead
from flurm.trees.sending import send_tree
from flurm.trees.snapshots import sized_chunks
from flurm.trees.source import Selection
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from protocol import code_snapshots as wire
from protocol.job_directory import OWN_NAMES
from tests.support.code_snapshots import read_tree
from tests.support.copies import HARMS, Holder, OneHolder
from tests.support.upgrade.frozen import directory_of, frozen_versions
from tests.support.upgrade.frozen import user_files as stored

FIRST_VERSION_WITH_USER_FILES = 8


@pytest.fixture(params=[version for version in frozen_versions() if version >= FIRST_VERSION_WITH_USER_FILES])
def top(request, tmp_path):
    with tarfile.open(directory_of(request.param) / stored.ARCHIVE) as archive:
        archive.extraction_filter = lambda member, _: member.replace(uid=None, gid=None, uname=None, gname=None)
        archive.extractall(tmp_path / "top")
    return tmp_path / "top"


class StoredSnapshot:
    is_local = True

    def __init__(self, top):
        self.state_dir, self.digest = top / "state", json.loads((top / "digests.json").read_text())["snapshot"]

    def manifest(self):
        with open_store(self.state_dir, stored.UID) as store:
            return store.read_manifest(self.digest)

    def chunks(self, files):
        digests = [digest for file in files for digest, _ in sized_chunks(file)]
        with open_store(self.state_dir, stored.UID) as store:
            return iter([*map(wire.open_chunk, digests, store.read_chunks(digests))])


def scrub(top):
    cache, store = Cache(top / "spool", list), Holder(top / "spool/copies").store
    (top / "spool" / scrubbing.RECORD_NAME).unlink(missing_ok=True)
    scrubbing.check_used_versions(store, cache, lambda: None)
    scrubbing.scrub_if_due(top / "spool", store, OutputStore(store.root / "_output"), cache, lambda: None)
    return store


def test_snapshot_and_copy_give_the_directory_as_the_job_left_it(top, tmp_path):
    source, call = StoredSnapshot(top), Holder(top / "spool/copies", f"{stored.DIRECTORY}.0").call
    unpack(source, source.digest, directory := tmp_path / stored.DIRECTORY, 1)
    assert read_tree(directory) == stored.SENT
    (restore := restoring.Restore(StoredTree(call, call(GetHead()).pages), str(directory), OWN_NAMES)).clear()
    restore.write()
    assert read_tree(directory) == stored.LEFT


def test_download_from_a_copy_gets_the_unchanged_files_from_the_snapshot(top, tmp_path):
    holder = Holder(top / "spool/copies", f"{stored.DIRECTORY}.0")
    nodes = OneHolder(holder, StoredSnapshot(top))
    located = locate(
        Place(nodes, 12, "gpu1", stored.DIRECTORY, "/jobs/12"), selection := Selection("/jobs", "12", True)
    )
    copier = Copier(print, lambda totals: None)
    copier.download(located.source, selection, str(tmp_path / "got"), is_directory=True)
    assert (read_tree(tmp_path / "got"), copier.totals.failures) == (stored.LEFT, 0)


@pytest.mark.parametrize("top", [8], indirect=True)  # Later copies contain the unchanged files too.
@pytest.mark.parametrize("is_changed", [False, True])
def test_download_from_a_copy_gets_unchanged_inputs_from_the_earlier_job(top, tmp_path, is_changed):
    holder, earlier = Holder(top / "spool/copies", f"{stored.DIRECTORY}.0"), tmp_path / "earlier"
    original = next(
        entry for entry in StoredTree(holder.call, holder.call(GetHead()).pages).entries() if entry.kind == OMITTED
    )
    earlier.write_bytes(content := b"x" * original.size)
    os.utime(earlier, ns=(0, original.mtime_ns + is_changed))
    inputs = [(f"/jobs/12/{original.path}", open_local(tmp_path), Selection("", "earlier"))]
    place = Place(OneHolder(holder, inputs=inputs), 12, "gpu1", stored.DIRECTORY, "/jobs/12")
    copier, selection, got = Copier(print, lambda totals: None), Selection.of_file(original.path), tmp_path / "got"
    copier.download(locate(place, selection).source, selection, str(got), is_directory=False)
    assert (got.exists() and got.read_bytes(), copier.totals.failures) == ((False, 1) if is_changed else (content, 0))


def test_next_run_keeps_the_directory_and_continues_its_copy(top):
    source, holder = StoredSnapshot(top), Holder(top / "spool/copies", f"{stored.DIRECTORY}.0")
    unpack(source, source.digest, directory := top / "jobs" / stored.DIRECTORY, 1)
    send_tree(Tree(str(directory), OWN_NAMES.__contains__), holder.call)
    assert {path: data for path, data in holder.restore().items() if data is not None} == stored.LEFT


def test_data_set_reaches_another_holder_and_later_damage_is_found_and_repaired(top, tmp_path):
    old, new = Holder(top / "spool/copies", holding.PREFIX + stored.VERSION_ID), Holder(tmp_path / "new")
    digest = json.loads((top / "digests.json").read_text())["data"]
    mirror(*holders.connect({"old": old.call}, digest), new.call)
    scrub(top)
    for blob in sorted((old.store.root / old.name / "blobs").iterdir()):
        HARMS["change"](blob, random.Random(0))
        with pytest.raises(CopyError, match="is damaged"):
            old.restore()
        mirror(*holders.connect({"old": old.call, "new": new.call}, digest), old.call)
    assert {path: data for path, data in old.restore().items() if data is not None} == stored.LEFT


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("name", ["files/out/weights", "files/train.py", f"../{stored.VERSION_ID}.sums"])
def test_cached_data_set_is_reread_and_repaired_in_place(top, harm, name):
    directory, call = (
        top / "spool/data" / stored.VERSION_ID,
        Holder(top / "spool/copies", f"data-{stored.VERSION_ID}").call,
    )
    scrub(top)
    assert not checksums.list_damaged(directory)
    for path in ((directory / name).parent, directory / name):
        path.chmod(0o700)
    HARMS[harm](directory / name, random.Random(0))
    scrub(top)
    if name.startswith("files/"):
        assert checksums.list_damaged(directory) == [name.removeprefix("files/")]
        assert harm == "delete" or not (directory / name).stat().st_mode & 0o444
    metadata.repair(directory, StoredTree(call, call(GetHead()).pages))
    scrub(top)
    assert (read_tree(directory / "files"), checksums.list_damaged(directory)) == (stored.LEFT, [])


def test_link_in_the_place_of_a_cached_data_set_is_not_followed(top, tmp_path):
    (directory := top / "spool/data" / stored.VERSION_ID).chmod(0o700)
    (directory / "files").chmod(0o700)
    (directory / "files").rename(directory / "moved")
    (directory / "files").symlink_to("moved")
    with pytest.raises(OSError, match=r"Not a directory|symbolic links"):
        checksums.record(directory, lambda: None)

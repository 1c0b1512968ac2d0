"""One project in each form that a release stores: snapshot, job directory, copy, data set and cached data set."""

import json
import os
import shutil
import tempfile
from functools import partial
from pathlib import Path

from flurm.jobdir.unpack import unpack
from flurm.node.data_sets import holding
from flurm.node.data_sets.cache import Cache
from flurm.trees.holders import digest_of
from flurm.trees.listing import BLOB_BYTES
from flurm.trees.messages import Commit, GetHead
from flurm.trees.packing import Outbox, read_closed_file
from flurm.trees.sending import Draft, commit, give_up, mark_original
from flurm.trees.stored import StoredTree
from flurm.unpacking.job_tree import load_originals, open_tree
from protocol.data_sets import VersionInfo
from tests.support.code_snapshots import LocalSource, snapshot_of, store_snapshot, write_tree
from tests.support.copies import Holder, send

ARCHIVE = "user_files.tar.xz"
UID, DIRECTORY, VERSION_ID = 1001, "job-12-abcdef", "0123456789abcdef01234567"
SENT = {"train.py": b"print(1)", "edited": b"before", "deleted": b"1", "src/empty": b"", "src/\udcff\n": b"2"}
WRITTEN = {"edited": b"after", "out/weights": bytes(range(251)) * (2 * BLOB_BYTES // 250), "out/loss": b"0.5"}
LEFT = {path: content for path, content in (SENT | WRITTEN).items() if path != "deleted"}
"""The files of the job's directory at its end, which are also those of the data set."""


def record(directory: Path) -> None:
    """Write an archive of a controller's `state`, a node's `spool` and `jobs` into `directory`."""
    with tempfile.TemporaryDirectory() as scratch:
        (top := Path(scratch, "top") / "spool").mkdir(parents=True)
        snapshot = snapshot_of(Path(scratch, "project"), SENT)
        store_snapshot(top.parent / "state", UID, snapshot)
        _record_job(top.parent / "jobs" / DIRECTORY, top, LocalSource(snapshot))
        version = _record_data_set(write_tree(Path(scratch, "data"), LEFT), top)
        (top.parent / "digests.json").write_text(json.dumps({"snapshot": snapshot.digest, "data": version.digest}))
        shutil.move(shutil.make_archive(f"{scratch}/archive", "xztar", top.parent), directory / ARCHIVE)


def _record_job(directory: Path, spool: Path, source: LocalSource) -> None:
    unpack(source, source.digest, directory, 0, open_restorer=lambda: None)
    os.unlink(write_tree(directory, WRITTEN) / "deleted")  # noqa: PTH108
    tree = open_tree(directory)
    draft = Draft(Outbox(Holder(spool / "copies", f"{DIRECTORY}.0").call))
    entries = (mark_original(load_originals(directory), entry) for entry in tree.walk())
    draft.apply(draft.compare(entries), partial(read_closed_file, tree), give_up)
    commit(draft, Commit(labels={"job_id": 12, "node": "gpu1", "run": 0, "is_final": True}))


def describe_version(digest: str) -> VersionInfo:
    """Return the leader's record of the data set."""
    size = sum(map(len, LEFT.values()))
    return VersionInfo(VERSION_ID, "alice", "corpus", 1, True, size, len(LEFT) + 2, digest, 0, [], "")


def _record_data_set(tree: Path, spool: Path) -> VersionInfo:
    call = Holder(spool / "copies", holding.PREFIX + VERSION_ID).call
    version = describe_version(digest_of(send(tree, call).pages))
    Cache(spool, list).fetch(version, StoredTree(call, call(GetHead()).pages), lambda size: None)
    return version

"""Listing the copies that a node holds, for `flurm clean`."""

import time

import pytest

from flurm.node.copies import cleanup
from flurm.node.copies.cleanup import CopyCleaner
from flurm.node.copies.output_store import OutputStore
from flurm.node.daemon.allocation_check import JobPhase
from flurm.trees.messages import Open
from flurm.trees.store import Store
from protocol.directory_cleanup import Request


def test_copy_that_was_never_completed_is_as_old_as_its_attempt(tmp_path):
    store = Store(tmp_path / "directories")
    store.copy("job-7-abcdef.0")(Open("alice", 0, {"job_id": 7}))
    cleaner = CopyCleaner(store, OutputStore(tmp_path / "outputs"), lambda job_id: JobPhase.FINISHED, lambda ids: {})
    (copy,) = cleaner.answer(Request(), lambda owner: True).directories
    assert copy.ended_s == pytest.approx(time.time(), abs=60)


def test_pages_list_each_copy_once_and_read_only_their_own_heads(tmp_path, monkeypatch):
    store, names = Store(tmp_path / "directories"), sorted(f"job-7_{task}-abcdef" for task in range(1, 21))
    for copy in (f"{name}.{rank}" for name in names for rank in (0, 1)):
        store.copy(copy)(Open("alice", 0, {"job_id": 7}))
    monkeypatch.setattr(cleanup, "PAGE_COPIES", 3)
    cleaner = CopyCleaner(store, OutputStore(tmp_path / "outputs"), lambda job_id: JobPhase.FINISHED, lambda ids: {})
    heads_read, listed, is_last = [], [""], False
    while not is_last:
        reply = cleaner.answer(Request(after=listed[-1]), lambda owner: not heads_read.append(owner))
        listed, is_last = listed + [copy.name for copy in reply.directories], reply.is_last
    assert listed[1:] == names
    assert len(heads_read) == 40 + 6  # Every page but the last looks one head ahead.

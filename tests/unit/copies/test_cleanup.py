"""Listing the copies that a node holds, for `flurm clean`."""

import time

import pytest

from flurm.node.copies.cleanup import CopyCleaner
from flurm.node.copies.output_store import OutputStore
from flurm.node.daemon.allocation_check import JobPhase
from flurm.util.tree_copy.store import Store
from protocol.directory_cleanup import Request


def test_copy_that_was_never_completed_is_as_old_as_its_attempt(tmp_path):
    store = Store(tmp_path / "directories")
    store.execute("job-7-abcdef.0", {"do": "open", "owner": "alice", "labels": {"job_id": 7}}, b"")
    cleaner = CopyCleaner(store, OutputStore(tmp_path / "outputs"), lambda job_id: JobPhase.FINISHED, lambda ids: {})
    (copy,) = cleaner.answer(Request(), lambda owner: True).directories
    assert copy.ended_s == pytest.approx(time.time(), abs=60)

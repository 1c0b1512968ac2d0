"""A directory counts as a run's own only once that run has got the newest files."""

from pathlib import Path

import pytest

from flurm.node.copies.watcher import is_filled
from flurm.unpacking import watch_records
from protocol.job_directory import MARKER_NAME, RESTORING, UNPACKING, marker_text
from tests.support.copies import write

DIGEST = "0" * 64
DESTROYED = [{}, {MARKER_NAME: b"mine"}, {MARKER_NAME: RESTORING + marker_text(DIGEST, 0)[len(RESTORING) :]}]
"""The last marker is one that the unpacker has overwritten but not yet truncated."""


@pytest.mark.parametrize("run", [0, 1])
@pytest.mark.parametrize("text", [b"", UNPACKING, RESTORING])
def test_directory_that_appears_during_the_look_is_not_filled(tmp_path, monkeypatch, run, text):
    def begin_unpacking(path):
        monkeypatch.undo()
        write(path, {MARKER_NAME: text})
        return True

    monkeypatch.setattr(Path, "is_dir", begin_unpacking)
    assert not is_filled(tmp_path / "job", marker_text(DIGEST, run))
    assert (tmp_path / "job" / MARKER_NAME).exists()


@pytest.mark.parametrize("marker", DESTROYED)
def test_directory_without_a_valid_marker_belongs_to_the_last_run_that_has_got_it(tree, marker):
    write(tree, {"model": b"old"} | marker)
    assert [is_filled(tree, marker_text(DIGEST, run)) for run in (0, 1, 2)] == [True, False, False]
    watch_records.begin(tree, 1)
    assert [is_filled(tree, marker_text(DIGEST, run)) for run in (1, 2)] == [True, False]


def test_run_keeps_its_directory_when_marker_and_record_are_both_gone(tree):
    write(tree, {"model": b"new"})
    assert is_filled(tree, marker_text(DIGEST, 1), was_filled=True)


def test_later_step_leaves_the_record_to_the_watcher(tree):
    record = watch_records.RecordFile(tree, 1)
    watch_records.begin(tree, 1)
    record.update(cut="model")
    assert watch_records.read(tree).cut == "model"

"""Which files the next run gets when the last one was lost, or has only just ended."""

import errno
import os
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.jobdir import restore
from flurm.trees.calls import CopyError
from flurm.unpacking.watch_records import RecordFile
from protocol.job_copies import BEHIND, DirectoryPlace, JobCopies
from protocol.job_directory import marker_text
from tests.support.copies import send, write

PLACE = DirectoryPlace(0, 0, "n1", "n2", 0, True, False, False, "")
CHANGES = {
    "half written": lambda tree: write(tree, {"model": b"\0"}),
    "not on disk": lambda tree: os.truncate(tree / "model", 0),
    "deleted": lambda tree: (tree / "model").unlink(),
    "next begun": lambda tree: write(tree, {"next/model": b"\0"}),
    "log cut off": lambda tree: os.truncate(tree / "log", 1),
}


@pytest.fixture
def is_restored(tree, holder, monkeypatch):
    """Copy a directory with a checkpoint and two logs, and return the question that the next run asks."""
    write(tree, {"model": b"\0whole", "output": b"1\n", "log": b"step 1\n"})
    send(tree, holder.call)
    write(tree, {"output": b"1\n2\n"})
    monkeypatch.setattr(restore, "exchange_with", lambda *_: holder.exchange)
    monkeypatch.setattr(restore, "HOLDER_TIMEOUT_S", -1)

    def ask(place=PLACE, lost_runs=(0,)):
        monkeypatch.setattr(restore, "ask", lambda *_: JobCopies([place], {0: ["n1"]}, list(lost_runs)))
        here = restore.Place(1, "n1", 0, [str(tree / "output")])
        return restore.Restorer(SimpleNamespace(request=None), here, tree).is_needed(marker_text("0" * 64, 0))

    return ask


def test_directory_whose_output_alone_has_grown_stays(is_restored):
    assert not is_restored()


@pytest.mark.parametrize("change", CHANGES)
def test_directory_that_may_be_torn_is_restored(tree, is_restored, change):
    CHANGES[change](tree)
    assert is_restored()


def test_last_files_of_a_run_that_failed_by_itself_stay(tree, is_restored):
    CHANGES["half written"](tree)
    assert not is_restored(lost_runs=())


def test_copy_that_is_far_behind_does_not_replace_the_directory(tree, is_restored):
    CHANGES["half written"](tree)
    assert is_restored(replace(PLACE, problem="no other machine is up"))
    assert not is_restored(replace(PLACE, problem=f"{BEHIND}; no other machine is up"))


def test_directory_stays_if_its_copy_cannot_be_reached(tree, holder, is_restored):
    def fail(request):
        raise CopyError(errno.EHOSTUNREACH, "it does not answer")

    CHANGES["half written"](tree)
    holder.before = fail
    assert not is_restored()


def test_run_on_another_node_waits_for_the_last_copy(tree, holder, tmp_path, monkeypatch):
    def reports():
        yield replace(PLACE, holder="", is_being_copied=True)
        write(tree, {"model": b"last"})
        send(tree, holder.call)
        yield PLACE

    places, here = reports(), tmp_path / "here"
    here.mkdir()
    monkeypatch.setattr(restore, "ask", lambda *_: JobCopies([next(places)], {0: ["n1"]}))
    monkeypatch.setattr(restore, "exchange_with", lambda *_: holder.exchange)
    monkeypatch.setattr(restore, "RETRY_DELAY_S", 0)
    restore.Restorer(SimpleNamespace(request=None), restore.Place(1, "n3", 0), here).restore(pytest.fail)
    assert (here / "model").read_bytes() == b"last"


@pytest.mark.parametrize(("run", "is_believed"), [(0, True), (1, False)])
def test_run_that_was_cut_in_a_save_returns_to_the_copy(tree, is_restored, run, is_believed):
    CHANGES["half written"](tree)
    (record := RecordFile(tree, run)).update(cut="model")
    record.unlock()
    assert is_restored(lost_runs=()) == is_believed


def test_files_that_a_restart_may_have_torn_are_restored_although_the_run_had_ended_before(tree, is_restored):
    CHANGES["not on disk"](tree)
    (record := RecordFile(tree, 0)).update(boot="an earlier one")
    record.unlock()
    assert is_restored(lost_runs=())

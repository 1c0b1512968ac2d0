"""Which files the next run gets when the last one was lost, or has only just ended."""

import errno
import os
import signal
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.jobdir import restore
from flurm.util.tree_copy.calls import CopyError
from flurm.util.tree_copy.sending import Moment, send_tree
from protocol.job_copies import BEHIND, DirectoryPlace, JobCopies
from protocol.job_directory import marker_text
from tests.support.copies import write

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
    write(tree, {"model": b"\0whole", "output": b"1\n"})
    handler = signal.signal(signal.SIGIO, signal.SIG_IGN)
    with (tree / "log").open("wb", buffering=0) as log:
        log.write(b"step 1\n")
        send_tree(str(tree), holder.call, Moment(restless={"log": True}))
        log.write(b"step 2\n")
    signal.signal(signal.SIGIO, handler)
    write(tree, {"output": b"1\n2\n"})
    monkeypatch.setattr(restore, "exchange_with", lambda *_: holder.exchange)
    monkeypatch.setattr(restore, "HOLDER_TIMEOUT_S", -1)

    def ask(place=PLACE, lost_runs=(0,)):
        monkeypatch.setattr(restore, "ask", lambda *_: JobCopies([place], {0: ["n1"]}, list(lost_runs)))
        here = restore.Place(1, "n1", 0, [str(tree / "output")])
        return restore.Restorer(SimpleNamespace(request=None), here, tree).is_needed(marker_text("0" * 64, 0))

    return ask


def test_directory_whose_logs_alone_have_grown_stays(is_restored):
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
        send_tree(str(tree), holder.call)
        yield PLACE

    places, here = reports(), tmp_path / "here"
    here.mkdir()
    monkeypatch.setattr(restore, "ask", lambda *_: JobCopies([next(places)], {0: ["n1"]}))
    monkeypatch.setattr(restore, "exchange_with", lambda *_: holder.exchange)
    monkeypatch.setattr(restore, "RETRY_DELAY_S", 0)
    restore.Restorer(SimpleNamespace(request=None), restore.Place(1, "n3", 0), here).restore()
    assert (here / "model").read_bytes() == b"last"


def test_generation_names_a_file_that_it_has_left_out(tree, holder):
    with (tree / "study.db").open("wb", buffering=0) as database, (tree / "run.wandb").open("wb", buffering=0) as log:
        database.write(b"\0"), log.write(b"\0")
        result = send_tree(str(tree), holder.call, Moment(restless={"run.wandb": True, "study.db": True}))
    assert (result.skipped, holder.restore()) == ("study.db", {"run.wandb": b"\0"})

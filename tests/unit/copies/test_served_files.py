"""A node's answers to `flurm cp` while a job is saving."""

import os
import time
from types import SimpleNamespace

import pytest

from flurm.client.cp.transfer import Copier
from flurm.node import served_files
from flurm.node.job_directory import remove_tree
from flurm.portable import IS_LINUX
from flurm.portable.files import open_anonymous_file
from flurm.trees import live
from flurm.trees.calls import direct
from flurm.trees.instants.verdict import RunEnd
from flurm.trees.live import LiveTree
from flurm.trees.source import Selection, read_file
from flurm.unpacking import verdict_records
from flurm.unpacking.earlier_files import SetAside
from flurm.unpacking.watch_records import RecordFile
from tests.support.copies import contents, write

pytestmark = [
    pytest.mark.skipif(not IS_LINUX, reason="needs leases and /proc"),
    pytest.mark.usefixtures("ignored_sigio"),
]


@pytest.fixture
def node(tree, tmp_path, monkeypatch):
    def exchange(message):
        with open_anonymous_file() as block:
            block.write(message)
            served_files.serve({"path": str(tree)} | node.record, block.fileno())
            return os.pread(block.fileno(), 1 << 20, len(message))

    def download(on_wait=pytest.fail):
        copier = Copier(node.notices.append, lambda totals: None)
        copier.download(
            LiveTree(direct(exchange), on_wait=on_wait), Selection("", "*"), str(tmp_path / "got"), is_directory=True
        )
        return contents(tmp_path / "got")

    monkeypatch.setattr(live, "SAVE_WAIT_S", 0)
    node = SimpleNamespace(download=download, notices=[], record={}, source=LiveTree(direct(exchange)))
    return node


@pytest.mark.parametrize("half", [b"\0half", b"some text"])
def test_download_waits_for_the_end_of_a_save(node, tree, half):
    write(tree, {"a": b"1", "z": b"2"})
    with (tree / "model").open("wb", buffering=0) as model:
        model.write(half)
        assert node.download(lambda path: model.write(path.encode()) and model.close()) == {
            "a": b"1",
            "model": half + b"model",
            "z": b"2",
        }


def test_save_that_never_ends_is_named_and_the_other_files_arrive(node, tree, monkeypatch):
    monkeypatch.setattr(live, "MAX_SAVE_WAIT_S", 0)
    write(tree, {"z": b"2"})
    with (tree / "model").open("wb", buffering=0) as model:
        model.write(b"\0half")
        assert (node.download(len), node.notices) == ({"z": b"2"}, ["cannot copy model: it is still being saved"])


def test_logs_are_not_waited_for(node, tree):
    RecordFile(tree, 0).update(exempt=["loss.csv"])
    with (tree / "log").open("ab", buffering=0) as log, (tree / "loss.csv").open("wb", buffering=0) as table:
        log.write(b"step 1\n"), table.write(b"0.5\n")
        assert node.download() == {"log": b"step 1\n", "loss.csv": b"0.5\n"}


@pytest.mark.parametrize(("is_in_use", "cut"), [(False, ["model.pt"]), (True, [])])
def test_verdict_is_served_once_no_step_is_left(node, tree, is_in_use, cut):
    write(tree, {"model.pt": b"\0half"})
    verdict_records.judge_run(tree, 0, RunEnd(0, [], [time.time()], ["model.pt"]), [], is_synced=True)
    node.record = {"is_in_use": is_in_use, "is_doubted": False}
    assert node.source.find(Selection("", "model.pt")).verdict.cut == cut


def test_files_that_were_set_aside_are_fetched_by_name_and_deleted_with_the_directory(node, tree):
    write(tree, {"old/model": b"1", "new": b"2"})
    (aside := SetAside(tree, 0)).move("old/model")
    path = aside.finish()
    assert node.download() == {"old": None, "new": b"2"}
    assert read_file(node.source, f"{path}/old/model", 9)[1] == b"1"
    remove_tree({"path": str(tree)}, -1)
    assert not any(tree.parent.glob(".earlier-*/*"))

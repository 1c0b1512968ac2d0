"""The real release 0.5.0 stores, restores and continues the copies of this one, so an upgrade can roll back."""

import os
import subprocess
import sys

import pytest

from flurm.trees import store
from flurm.trees.calls import direct
from flurm.trees.listing import BLOB_BYTES
from tests.support.copies import Holder, contents, send, write
from tests.support.upgrade.releases import RELEASE_0_5_0, pythonpath_prefix, unpack_release
from tests.thorough import thorough_only

pytestmark = thorough_only
PRELUDE = """
import sys
from pathlib import Path
from flurm.trees import messages, restoring, sending, store
from flurm.trees.calls import answer, direct
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
store.MAX_RESERVE_BYTES = 0
exchange = lambda message: answer(message, messages.StoreRequest, store.Store(Path("store")).copy("copy"))
call = direct(exchange)
"""
FILES = {"large": os.urandom(2 * BLOB_BYTES + 1), "medium": os.urandom(BLOB_BYTES // 2), "a/small": b"1"}


@pytest.fixture
def run_old(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "MAX_RESERVE_BYTES", 0)
    command = [*pythonpath_prefix(unpack_release(tmp_path / "old", RELEASE_0_5_0)), sys.executable, "-c"]
    write(tmp_path / "tree", FILES)

    def run(program, data=b""):
        return subprocess.run([*command, PRELUDE + program], cwd=tmp_path, input=data, capture_output=True, check=True)

    return run


def test_previous_release_holds_a_new_copy(tmp_path, run_old):
    holder = Holder(tmp_path / "store")
    call = direct(lambda message: run_old("sys.stdout.buffer.write(exchange(sys.stdin.buffer.read()))", message).stdout)
    send(tmp_path / "tree", call)
    assert holder.restore() == contents(tmp_path / "tree")


def test_previous_release_restores_and_continues_a_new_copy(tmp_path, run_old):
    send(tmp_path / "tree", (holder := Holder(tmp_path / "store")).call)
    (tmp_path / "restored").mkdir()
    run_old("restoring.restore_tree(StoredTree(call, call(messages.GetHead()).pages), 'restored')")
    assert contents(tmp_path / "restored") == contents(tmp_path / "tree")
    write(tmp_path / "tree", {"large": FILES["large"][::-1], "a/other": b"2"})
    run_old("sending.send_tree(Tree('tree'), call)")
    assert holder.restore() == contents(tmp_path / "tree")

"""The permissions and the lifetime of pins."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.node.copies import pins
from flurm.node.copies.service import open_store
from flurm.node.daemon.allocation_check import JobPhase
from flurm.node.job_directory import RECORDS_DIR, save
from flurm.trees.messages import Open
from flurm.trees.restoring import restore_tree
from flurm.trees.sending import send_tree
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from protocol.auth.identity import Identity
from protocol.job_copies import PinFiles, Pinned
from tests.support.copies import contents, write

ALICE, NAME = Identity(1000, 1000, name="alice"), "job-1-abcdef"
FIND = PinFiles("key", 2)
FROM_COPY = replace(FIND, copy_name=f"{NAME}.0")


@pytest.fixture
def system(tmp_path):
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(spool_dir=tmp_path, trusted_uids={0})))
    (tmp_path / RECORDS_DIR).mkdir()
    save(tmp_path, {"uid": 1000, "user": "alice", "job_id": 1, "path": str(tmp_path / NAME)})
    copy_directory(system, b"first")
    return system


def copy_directory(system, content):
    write(directory := system.env.settings.spool_dir / NAME, {"model": content})
    (call := open_store(system.env.settings).copy(FROM_COPY.copy_name))(Open("alice"))
    send_tree(Tree(str(directory)), call)


def make_pin(system):
    while (reply := pins.pin(FROM_COPY, ALICE, system)).is_pending:
        pass
    return reply.name


def test_pin_keeps_its_files_when_the_copy_moves_on(system, tmp_path):
    assert pins.pin(FIND, ALICE, system) == Pinned()
    name, store = make_pin(system), open_store(system.env.settings)
    copy_directory(system, b"second")
    assert pins.pin(FIND, ALICE, system).name == make_pin(system) == name
    (tmp_path / "got").mkdir()
    restore_tree(StoredTree(store.copy(name), store.head(name).pages), str(tmp_path / "got"))
    assert contents(tmp_path / "got") == {"model": b"first"}


@pytest.mark.parametrize("caller", [Identity(1001, 1001, name="bob"), Identity(1000, 1000, name="bob")])
@pytest.mark.parametrize("request_", [FIND, FROM_COPY, replace(FIND, directory_name=NAME, path="model")])
def test_another_user_can_neither_make_nor_find_a_pin(system, caller, request_):
    name = make_pin(system)
    assert pins.pin(request_, caller, system) == Pinned()
    assert open_store(system.env.settings).names() == [FROM_COPY.copy_name, name]


@pytest.mark.parametrize(
    ("listed", "stays"),
    [
        ({2: JobPhase.FINISHED}, False),
        ({2: JobPhase.PURGED}, False),
        ({2: JobPhase.FINISHED, 3: JobPhase.ACTIVE}, True),
        ({}, True),
    ],
)
def test_pin_lasts_until_all_tasks_are_known_to_have_finished(system, monkeypatch, listed, stays):
    monkeypatch.setattr(pins, "list_job_phases", lambda *_: listed)
    name = make_pin(system)
    pins.remove_unused(system)
    assert (name in open_store(system.env.settings).names()) == stays

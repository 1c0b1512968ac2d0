"""A random tree arrives with its content and metadata, whichever way it takes."""

import os
import random
import stat
from functools import partial
from types import SimpleNamespace

import pytest

from flurm.client.cp.places import Place
from flurm.client.cp.transfer import Copier, open_local
from flurm.client.cp.whole_saves import locate
from flurm.client.data_sets.source import inspect_source
from flurm.jobdir import node_part
from flurm.node.data_sets.cache import Cache
from flurm.trees import live, rows
from flurm.trees.calls import answer, direct
from flurm.trees.messages import Commit, DirectoryRequest
from flurm.trees.sending import send_tree
from flurm.trees.source import Selection
from protocol.data_sets import VersionInfo
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME
from protocol.job_inputs import JobPath
from protocol.messages import JobInfo
from tests.support.code_snapshots import LocalSource, snapshot_of
from tests.support.copies import OneHolder, send
from tests.support.random_trees import change, describe
from tests.thorough import THOROUGH

NAME, FINAL = "job-7-abcdef", Commit(labels={"node": "n1", "run": 0, "is_final": True})


class LiveNode:
    """The `Nodes` of a cluster in which the job's node answers."""

    def __init__(self, root):
        self.exchange = partial(answer, kind=DirectoryRequest, perform=partial(live.perform, live.Directory(root)))

    def ask(self, node, request):
        return self.exchange(request.data)


def by_snapshot(tree, holder, target, monkeypatch):
    LocalSource(snapshot_of(tree, {})).unpack(target)
    for name in (MARKER_NAME, MANIFEST_NAME):
        (target / name).unlink()


def by_restore(tree, holder, target, monkeypatch):
    send(tree, holder.call)
    holder.restore(target)


def by_data_set(tree, holder, target, monkeypatch):
    source = inspect_source(str(tree))
    send_tree(source.tree, holder.call)
    version = VersionInfo("0" * 24, "alice", "corpus", 1, True, source.size, source.files, "", 0, [], "")
    (cache := Cache(target.parent, list)).fetch(version, holder.tree, lambda size: None)
    target.symlink_to(cache.root / version.id / "files")


def by_upload(tree, holder, target, monkeypatch):
    copier, call = Copier(pytest.fail, lambda totals: None), direct(LiveNode(target.parent).exchange)
    copier.upload(open_local(), Selection.of_file(str(tree)), call, target.name, is_directory=False)


def open_nodes(tree, holder, is_node_up):
    send(tree.parent, holder.call, FINAL)
    return LiveNode(tree.parent) if is_node_up else OneHolder(holder)


def by_download(tree, holder, target, monkeypatch, *, is_node_up):
    selection = Selection("", tree.name)
    located = locate(Place(open_nodes(tree, holder, is_node_up), 7, "n1", NAME, str(tree.parent)), selection)
    Copier(pytest.fail, lambda totals: None).download(located.source, selection, str(target), is_directory=False)


def by_input(tree, holder, target, monkeypatch, *, is_node_up):
    monkeypatch.setattr(node_part, "ClientNodes", lambda *_: open_nodes(tree, holder, is_node_up))
    job = JobInfo(job_id=7, array_task_id=0xFFFFFFFE, work_dir=str(tree.parent), nodes="n1", restart_cnt=0)
    part = node_part.NodePart(JobPath("7", tree.name), job, "n1", 0, "n3", SimpleNamespace())
    target.symlink_to(part.fetch(target.with_name("staging"), pytest.fail))


ROUTES = {
    "snapshot": by_snapshot,
    "restore": by_restore,
    "data set": by_data_set,
    "cp to a node": by_upload,
    "cp from a node": partial(by_download, is_node_up=True),
    "cp from a copy": partial(by_download, is_node_up=False),
    "--from a node": partial(by_input, is_node_up=True),
    "--from a copy": partial(by_input, is_node_up=False),
}


@pytest.mark.parametrize("seed", range(10 if THOROUGH else 1))
@pytest.mark.parametrize("route", ROUTES)
def test_tree_arrives_as_it_was(holder, tmp_path, monkeypatch, route, seed):
    monkeypatch.setattr(rows, "MAX_ROWS", 7)
    rng, target = random.Random(f"{route} {seed}"), tmp_path / "target"
    (tree := tmp_path / NAME / "tree").mkdir(parents=True)
    for _ in range(30):
        change(tree, rng, link_targets=["absent", "no/such"])
    for number, path in enumerate(tree.rglob("*")):
        os.utime(path, ns=(0, 10**18 + number), follow_symlinks=False)

    ROUTES[route](tree, holder, target, monkeypatch)

    (entries, links), (expected, expected_links) = describe(target), describe(tree)
    if route == "data set":
        for path, (mode, *rest) in expected.items():
            permissions = 0o777 if stat.S_ISLNK(mode) else 0o555 if mode & stat.S_IXUSR else 0o444
            expected[path] = stat.S_IFMT(mode) | permissions, *rest
    assert (entries, links) == (expected, expected_links)
    assert not any(path.lstat().st_mode & (stat.S_ISUID | stat.S_ISGID) for path in target.rglob("*"))


def test_link_that_is_named_is_followed_in_a_copy_as_on_its_node(holder, tmp_path):
    (tree := tmp_path / NAME / "epoch-3").mkdir(parents=True)
    (tree / "model").write_text("weights")
    tree.with_name("latest").symlink_to("epoch-3")
    for is_node_up in (True, False):
        for path, fetched in (("latest", "latest/model"), ("latest/model", "model")):
            selection, target = Selection.of_file(path), tmp_path / f"{is_node_up}{len(path)}"
            located = locate(Place(open_nodes(tree, holder, is_node_up), 7, "n1", NAME, str(tree.parent)), selection)
            Copier(pytest.fail, lambda totals: None).download(located.source, selection, str(target), is_directory=True)
            assert (target / fetched).read_text() == "weights"

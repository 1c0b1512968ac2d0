"""The copies of `flurm cp`, between two directories of this host."""

import errno
import json
import os
import random
from collections import namedtuple
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm.client.cp import node_files
from flurm.client.cp.places import ClientNodes, Place
from flurm.client.cp.transfer import Copier
from flurm.client.errors import CommandError, RpcError
from flurm.node import job_directory, output_records, served_files
from flurm.node.daemon import job_files
from flurm.portable.files import open_anonymous_file
from flurm.trees import live, rows
from flurm.trees.calls import answer, direct
from flurm.trees.live import LiveTree
from flurm.trees.messages import DirectoryRequest, Page, Prepare, Read, encode, split
from flurm.trees.source import Selection
from protocol.auth.identity import Identity
from protocol.errno import Errno
from protocol.extensions import TO_NODE, CopyFiles, decode_request, encode_request
from protocol.messages import ForwardData
from tests.support.code_snapshots import read_tree, write_tree

LARGE = random.Random(0).randbytes(25_000)

DIRECTORY, FILE, LINK = "directory", "file", "link"
Entry = namedtuple("Entry", "kind path text mode mtime_ns size offset length", defaults=("", 0, 0, 0, 0, 0))


class End:
    """A directory that is reached through messages. `before` sees each request, and `repeats` executes it again."""

    def __init__(self, root, before=len, repeats=0):
        self.root, self.before, self.repeats, self.largest = root, before, repeats, 0
        root.mkdir(exist_ok=True)

    def exchange(self, message):
        self.before(split(message))
        for _ in range(1 + self.repeats):
            reply = answer(message, DirectoryRequest, partial(live.perform, live.Directory(self.root)))
        self.largest = max(self.largest, len(reply))
        return reply


class HostileNode:
    def __init__(self, *entries, cursor=None):
        self._page = {"entries": entries, "cursor": cursor}

    def exchange(self, message):
        return json.dumps(self._page).encode() + b"\nevil"


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(rows, "PAGE_BYTES", 10_000)
    monkeypatch.setattr(rows, "MAX_ROWS", 4)


@pytest.fixture
def node(tmp_path):
    return End(tmp_path / "node")


@pytest.fixture
def laptop(tmp_path):
    return End(tmp_path / "laptop")


def copy(sender, name, receiver, path=".", *, is_contents=False, is_directory=False):
    """Return the notices and the number of failures."""
    copier = Copier((notices := []).append, lambda totals: None)
    copier.upload(
        LiveTree(direct(sender.exchange)),
        Selection(*os.path.split(name), is_contents),
        direct(receiver.exchange),
        path,
        is_directory=is_directory,
    )
    return notices, copier.totals.failures


def after_first_piece(action):
    return lambda request: request["do"] == "read" and request["cursor"][1:2] == [10_000] and action()


def evil(path):
    return Entry(FILE, path, mode=0o6755, size=4, length=4)


@pytest.mark.parametrize("repeats", [0, 1])
def test_tree_arrives_whole_in_bounded_pages_even_if_requests_are_repeated(node, laptop, repeats):
    names = ["a", "a.b", "a-/x", "b/c/d", "b/c.e", "new\nline", "caf\udce9", "日本", ".hidden", *map(str, range(20))]
    files = {f"r/{name}": os.fsencode(name) for name in names} | {"r/b/big": LARGE, "r/z": LARGE[:10_000], "r/e": b""}
    write_tree(node.root, files)
    (node.root / "r/empty").mkdir()
    (node.root / "r/b/last").symlink_to("../a")
    (node.root / "r/a").chmod(0o4750)
    os.utime(node.root / "r/b/big", (1000, 1000))
    node.repeats = laptop.repeats = repeats
    assert copy(node, "r", laptop) == ([], 0)
    assert read_tree(laptop.root) == files and node.largest < 11_000
    assert (laptop.root / "r/empty").is_dir() and (laptop.root / "r/b/last").readlink() == Path("../a")
    assert (laptop.root / "r/a").stat().st_mode & 0o7707 == 0o700
    assert (laptop.root / "r/b/big").stat().st_mtime == 1000


@pytest.mark.parametrize(
    ("source", "path", "options", "expected"),
    [
        ("r", "new", {}, {"new/a.pt", "new/.b.pt"}),
        ("r", "old", {}, {"old/r/a.pt", "old/r/.b.pt"}),
        ("r", "old", {"is_contents": True}, {"old/a.pt", "old/.b.pt"}),
        ("r/a.pt", "old/x", {}, {"old/x"}),
        ("r/*.pt", "x/y", {"is_directory": True}, {"x/y/a.pt"}),
    ],
)
def test_destination_is_resolved_as_by_cp(node, laptop, source, path, options, expected):
    write_tree(node.root, {"r/a.pt": "", "r/.b.pt": ""})
    (laptop.root / "old").mkdir()
    copy(node, source, laptop, path, **options)
    assert set(read_tree(laptop.root)) == expected


def test_links_that_the_user_names_are_followed(node, laptop, tmp_path):
    write_tree(tmp_path, {"scratch/a": "new", "target": "old"})
    (node.root / "r").symlink_to(tmp_path / "scratch/a")
    (laptop.root / "link").symlink_to(tmp_path / "target")
    copy(node, "r", laptop, "link")
    assert (tmp_path / "target").read_text() == "new"


def test_pipe_is_named_and_left_out(node, laptop):
    os.mkfifo(write_tree(node.root / "r", {"a": ""}) / "pipe\x1b")
    assert copy(node, "r", laptop) == (["left out r/pipe?: it is not a regular file"], 0)


def test_interrupted_copy_keeps_the_old_file_and_leaves_nothing_else(node, laptop):
    def interrupt():
        assert (laptop.root / "model").read_bytes() == b"old"
        raise KeyboardInterrupt

    write_tree(node.root, {"model": LARGE})
    write_tree(laptop.root, {"model": "old"})
    node.before = after_first_piece(interrupt)
    with pytest.raises(KeyboardInterrupt):
        copy(node, "model", laptop)
    assert read_tree(laptop.root) == {"model": b"old"}


def test_growing_file_is_copied_up_to_its_size_at_the_start(node, laptop):
    write_tree(node.root, {"log": LARGE})
    node.before = after_first_piece(lambda: (node.root / "log").write_bytes(LARGE + b"more"))
    assert copy(node, "log", laptop) == ([], 0) and read_tree(laptop.root) == {"log": LARGE}


@pytest.mark.parametrize("content", [b"short", LARGE[::-1], LARGE[::-1] + b"longer", None], ids=range(4))
def test_file_that_is_rewritten_or_removed_is_reported_and_not_mixed(node, laptop, content):
    model = write_tree(node.root, {"model": LARGE}) / "model"
    node.before = after_first_piece(lambda: model.write_bytes(content) if content else model.unlink())
    notices, failures = copy(node, "model", laptop)
    assert notices[0].startswith("cannot copy model: ") and failures == 1 and read_tree(laptop.root) == {}


def test_shared_file_is_not_replaced_by_its_own_copy(node):
    inode = (write_tree(node.root, {"log": "text"}) / "log").stat().st_ino
    with pytest.raises(CommandError, match="the same file"):
        copy(node, "log", node)
    assert [path.stat().st_ino for path in node.root.iterdir()] == [inode]


def test_shared_directory_is_not_copied_into_itself(node):
    write_tree(node.root, {"r/a": "", "r/out/b": ""})
    assert copy(node, "r", node, "r/out") == (["cannot copy r/out: it is the destination of this copy"], 1)


@pytest.mark.parametrize(
    "entry",
    [
        *map(evil, ["../x", "r/../../x", "/x", "r//x", "r/./x", ".bashrc", "other/x", "", "r/\0", "r/\ud800"]),
        evil("r")._replace(length=5, size=5),
        evil("r")._replace(offset=8, size=12),
        evil("r")._replace(offset=-1),
        evil("r")._replace(mtime_ns=10**40),
        evil("r")._replace(kind="device"),
        evil("r")._replace(size="4"),
        ["file"] * 20,
    ],
    ids=ascii,
)
def test_hostile_entry_is_refused(laptop, tmp_path, entry):
    with pytest.raises(CommandError):
        copy(HostileNode(*[Entry(DIRECTORY, "r")] * entry[1].startswith("r/"), entry), "r", laptop)
    assert read_tree(tmp_path) == {}


@pytest.mark.parametrize("target", ["/tmp", "..", "../outside", "self/..", "self/../../outside"])
def test_hostile_link_is_left_out(laptop, target):
    node = HostileNode(Entry(DIRECTORY, "r"), Entry(LINK, "r/self", "."), Entry(LINK, "r/link", target))
    assert copy(node, "r", laptop)[0] == [f"left out r/link: it is a link to {target}, outside the copy"]
    assert [path.name for path in (laptop.root / "r").iterdir()] == ["self"]


@pytest.mark.parametrize("entries", [[evil("r/link/x")], [Entry(DIRECTORY, "r/link"), evil("r/link/x")]])
def test_nothing_is_written_through_an_existing_link(laptop, tmp_path, entries):
    (laptop.root / "r").mkdir()
    (laptop.root / "r/link").symlink_to(tmp_path)
    with pytest.raises(CommandError):
        copy(HostileNode(*entries), "r", laptop)
    assert read_tree(tmp_path) == {}


def test_file_replaces_an_existing_link_and_not_its_target(laptop, tmp_path):
    (laptop.root / "r").symlink_to(write_tree(tmp_path, {"victim": "mine"}) / "victim")
    copy(HostileNode(evil("r")), "r", laptop)
    assert read_tree(tmp_path) == {"victim": b"mine", "laptop/r": b"evil"}


def test_node_that_makes_no_progress_is_given_up(laptop):
    with pytest.raises(CommandError, match="the same page twice"):
        copy(HostileNode(cursor=["r"]), "r", laptop)


def test_request_is_repeated_after_an_outage_of_the_gateways(monkeypatch):
    outage = RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR, "no gateway is available")
    responses = iter([outage, RpcError(Errno.ESLURMD_TOO_MANY_RPCS), ForwardData(data=b"{}\npage")])
    monkeypatch.setattr(node_files.NodeClient, "request", lambda *_: next(responses))
    monkeypatch.setattr(node_files, "RETRY_DELAY_S", 0)
    assert Place(ClientNodes(None), 1, "n1", "").call(Read("", "a", [], "", "")) == Page(data=b"page")


def test_node_serves_only_recorded_directories_and_only_reads_a_sites(tmp_path):
    plan = {"name": "step", "job_id": 7, "uid": 1001, "user": "a", "gid": 1001, "gids": [], "work_dir": str(tmp_path)}
    output_records.record_paths(tmp_path, plan | {"stdout": "out", "stderr": None})
    job_directory.record(tmp_path, plan | {"uid": 1002, "run": {"code": {"directory": "/home/b/job-8-abcdef"}}})
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(spool_dir=tmp_path, has_slurm_conf=True)))
    names = [(7, ""), (8, "job-8-abcdef"), (9, ""), (8, "job-8-000000")]
    owners = [job_files.directory_owner(CopyFiles(*name), Identity(0, 0), system) for name in names]
    assert owners == [1001, 1002, None, None]
    assert decode_request(TO_NODE["/dev/null/flurm-files/"], encode_request(CopyFiles(7, "../outputs/7"))) is None
    with open_anonymous_file() as block, pytest.raises(OSError) as refusal:
        block.write(encode(Prepare("x", "m", True)))
        served_files.serve(job_files._find_directory(CopyFiles(7, ""), system), block.fileno())
    assert refusal.value.errno == errno.EROFS and not Path(tmp_path, "x").exists()

"""A node's copies and cache of data sets, and who may use them. The leader is its handlers on a state in memory."""

import errno
import os
import stat
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.client.data_sets import source as sources
from flurm.client.data_sets import transfer
from flurm.client.errors import CommandError
from flurm.node.copies.service import open_store
from flurm.node.data_sets import cache as caches
from flurm.node.data_sets import holding, service
from flurm.trees import holders
from flurm.trees.calls import CopyError, direct
from flurm.trees.instants import open_files
from flurm.trees.listing import BLOB_BYTES
from flurm.trees.messages import Commit, Create, Discard, Get, GetHead, Missing, Open, Put
from flurm.trees.stored import StoredTree
from flurm.util.disk_space import NoRoomError
from protocol import data_sets as wire
from protocol.auth.identity import Identity
from tests.support.copies import contents, send, write
from tests.support.data_sets import DataWorld

CHANGES = [Open(), Put("0" * 24, b""), Commit(), Discard(), Create([], b"")]
FILES = {"a.txt": b"a", "shards/big.bin": os.urandom(2 * BLOB_BYTES + 1)}


class Node:
    """The handlers and disk of n1."""

    def __init__(self, directory):
        self.world, self.tree, self.sent = DataWorld(), directory / "tree", 0
        settings = SimpleNamespace(spool_dir=directory, node_name="n1", trusted_uids={0})
        self.system = SimpleNamespace(env=SimpleNamespace(settings=settings, controllers=None))
        self.store, self.cache = open_store(settings), service.open_cache(self.system.env)
        write(self.tree, FILES)

    def ask(self, serve, request, user):
        exchange = SimpleNamespace(identity=Identity(os.getuid() or 2001, 2001, name=user))
        return serve(request, exchange, self.system).wait().body.data

    def call_as(self, user, version_id):
        def exchange(data):
            self.sent += len(data)
            return self.ask(service.serve_copy, wire.UseDataCopy(version_id, data), user)

        return direct(exchange)

    def begin(self, name="corpus", **options):
        version_id = self.world.begin(name, size=sum(map(len, FILES.values())), files=3, **options)
        (call := self.call_as("alice", version_id))(Open())
        return version_id, call

    def put(self, name="corpus", **options):
        version_id, call = self.begin(name, **options)
        head = send(self.tree, call)
        self.world.ask(wire.PublishUpload(version_id, holders.digest_of(head.pages)))
        return self.world.ask(wire.FindVersion(version_id), "root")

    def fetch(self, version, progress=lambda size: None):
        call = self.store.copy(holding.PREFIX + version.id)
        self.cache.fetch(version, StoredTree(call, call(GetHead()).pages), progress)
        return self.cache.root / version.id


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "ask_leader", lambda controllers, request: node.world.ask(request, "root"))
    monkeypatch.setattr(caches, "CLOCK_SLACK_S", 0)
    node = Node(tmp_path)
    return node


def interrupt_after(size):
    def progress(done):
        nonlocal size
        if (size := size - done) <= 0:
            raise CopyError(errno.ECANCELED, "interrupted")

    return progress


def test_repeated_upload_sends_only_what_is_missing(node):
    with pytest.raises(CopyError):
        send(node.tree, node.begin()[1], progress=interrupt_after(2 * BLOB_BYTES))
    node.sent = 0
    version = node.put()
    assert node.sent < 10_000
    assert contents(node.fetch(version) / "files") == contents(node.tree)


def test_new_version_leaves_the_old_one_as_it_was(node):
    first, before = node.put(), contents(node.tree)
    write(node.tree, {"a.txt": b"b"})
    node.sent, second = 0, node.put()
    assert [contents(node.fetch(each) / "files") for each in (first, second)] == [before, contents(node.tree)]


@pytest.mark.parametrize("user", ["bob", "", None])
@pytest.mark.parametrize("operation", [GetHead(), Get("0" * 24), Missing([]), *CHANGES])
def test_private_version_and_any_upload_do_not_exist_for_others(node, user, operation):
    for version_id in (node.put().id, node.begin(is_shared=True)[0]):
        with pytest.raises(CopyError, match="no such data set"):
            node.call_as(user, version_id)(operation)


def test_everybody_reads_a_shared_version(node):
    version = node.put(is_shared=True)
    assert holders.digest_of(node.call_as("bob", version.id)(GetHead()).pages) == version.digest


@pytest.mark.parametrize("user", ["alice", "bob"])
@pytest.mark.parametrize("operation", CHANGES)
def test_nobody_changes_a_version(node, user, operation):
    with pytest.raises(CopyError, match=r"cannot be changed|no such data set"):
        node.call_as(user, node.put(is_shared=True).id)(operation)


def test_upload_cannot_relabel_its_copy(node):
    head = node.begin()[1](Commit(labels={"is_shared": True}))
    assert head.labels == {"data_set": "corpus", "is_shared": False}
    with pytest.raises(CopyError, match="cannot be changed"):
        node.begin()[1](Create([], b""))


def test_upload_without_room_is_refused_at_once(node):
    version_id = node.world.begin(size=wire.MAX_BYTES)
    with pytest.raises(CopyError, match="no room: it needs 16 TiB"):
        node.call_as("alice", version_id)(Open())


def test_cached_private_version_is_refused_to_another_user(node):
    node.fetch(version := node.put())
    assert b"no such data set" in node.ask(service.serve_cache, wire.CacheData(version.id), "bob")


def test_node_fetches_nothing_that_its_jobs_do_not_need(node):
    assert b"no job on this node" in node.ask(service.serve_cache, wire.CacheData(node.put().id), "alice")


@pytest.mark.parametrize(("is_shared", "mode"), [(False, 0o500), (True, 0o555)])
def test_cached_files_are_read_only_behind_a_gate(node, is_shared, mode):
    gate = node.fetch(node.put(is_shared=is_shared))
    paths = gate, gate / "files", gate / "files/shards", gate / "files/a.txt"
    assert [stat.S_IMODE(path.stat().st_mode) for path in paths] == [mode, 0o555, 0o555, 0o444]


def test_interrupted_fetch_is_not_ready_and_continues(node):
    version = node.put()
    with pytest.raises(CopyError):
        node.fetch(version, interrupt_after(BLOB_BYTES))
    assert node.cache.find(version.id) is None
    sizes = []
    assert contents(node.fetch(version, sizes.append) / "files") == contents(node.tree)
    assert [*filter(None, sizes)] == [BLOB_BYTES + 1, BLOB_BYTES, 1]


def test_version_that_is_larger_than_declared_is_not_fetched(node):
    with pytest.raises(CopyError, match="larger than its upload declared"):
        node.fetch(replace(node.put(), size=1))


def test_only_versions_without_a_job_are_evicted_and_only_if_that_helps(node, monkeypatch):
    used, unused, wanted = versions = [node.put(name) for name in ("used", "unused", "wanted")]
    node.fetch(used), node.fetch(unused)
    node.world.sbatch("#FLURM --data used", req_nodes="n1")
    node.world.schedule()
    capacity = caches.space_for(used) - 1
    monkeypatch.setattr(node.cache, "room_bytes", lambda: capacity - node.cache.size())
    with pytest.raises(NoRoomError):
        node.fetch(wanted)
    assert node.cache.ids() == [used.id, unused.id]
    capacity = 2 * caches.space_for(used)
    node.fetch(wanted)
    assert [bool(node.cache.find(each.id)) for each in versions] == [True, False, True]


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda path: path.symlink_to("/etc/hosts"), "which the nodes would not have"),
        (lambda path: path.symlink_to("../outside"), "which the nodes would not have"),
        (os.mkfifo, "not a regular file"),
    ],
)
def test_source_that_would_not_arrive_whole_is_refused(node, make, message):
    make(node.tree / "odd")
    with pytest.raises(CommandError, match=message):
        sources.inspect_source(str(node.tree))


@pytest.mark.parametrize("limit", ["MAX_FILES", "MAX_BYTES"])
def test_source_above_a_limit_is_refused(node, monkeypatch, limit):
    monkeypatch.setattr(sources, limit, 2)
    with pytest.raises(CommandError, match="too large"):
        sources.inspect_source(str(node.tree))


def upload(node, base=(), **options):
    """Upload the node's tree as `flurm data put` does, and return what a job would read."""
    source = sources.inspect_source(str(node.tree), **options)
    version_id = node.world.begin(size=source.size, files=source.files)
    exchange = lambda data: node.ask(service.serve_copy, wire.UseDataCopy(version_id, data), "alice")  # noqa: E731
    node.world.ask(wire.PublishUpload(version_id, transfer._send(exchange, source, base, lambda done: None)))
    return contents(node.fetch(node.world.ask(wire.FindVersion(version_id), "root")) / "files")


def test_later_upload_reads_exactly_the_files_that_have_changed(node, monkeypatch):
    upload(node)
    store, read = open_store(node.system.env.settings), []
    base, status = store.head(store.names()[0]).pages, (node.tree / "a.txt").stat()
    (node.tree / "a.txt").write_bytes(b"x" * status.st_size)
    os.utime(node.tree / "a.txt", ns=(status.st_atime_ns, status.st_mtime_ns))
    monkeypatch.setattr(
        transfer,
        "read_closed_file",
        lambda tree, entry, is_open: read.append(entry.path) or [(node.tree / entry.path).read_bytes()],
    )
    assert upload(node, base) == contents(node.tree)
    assert read == ["a.txt"]


def test_links_that_lead_out_are_followed_on_request(node, tmp_path):
    write(tmp_path, {"cache/hash": b"weights", "shards/1": b"one", "beside": b"two"})
    links = {"tree/model": "../cache/hash", "tree/more": tmp_path / "shards", "tree/inner": "model"}
    for link, target in (links | {"shards/2": "../beside", "shards/same": "1"}).items():
        (tmp_path / link).symlink_to(target)
    with pytest.raises(CommandError, match="--dereference"):
        upload(node)
    expected = {"model": b"weights", "inner": "model", "more": None, "more/1": b"one", "more/2": b"two"}
    assert upload(node, dereferences=True) == FILES | expected | {"shards": None, "more/same": "1"}


@pytest.mark.parametrize(("target", "message"), [("../absent", "cannot be read"), ("../tree", "which contains it")])
def test_link_that_cannot_be_followed_is_named(node, target, message):
    (node.tree / "odd").symlink_to(target)
    with pytest.raises(CommandError, match=f"odd is a link to {target}.*{message}"):
        upload(node, dereferences=True)


def test_file_server_that_refuses_leases_is_no_obstacle_but_a_writer_is(node, monkeypatch):
    monkeypatch.setattr(open_files, "is_open_for_writing", lambda fd: True)
    assert upload(node) == contents(node.tree)
    with (node.tree / "a.txt").open("ab"), pytest.raises(CommandError, match=r"a\.txt is being changed"):
        upload(node)

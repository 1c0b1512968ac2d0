"""The directories of short jobs are read together, and stored with one request."""

import json
import os
from types import SimpleNamespace

import pytest

from flurm.node.copies import service, short_jobs, small_trees
from flurm.node.copies.ledger import SHORT_TASK_S, Ledger
from flurm.node.copies.states import DirectoryCopy, Ending, Stage, advance
from flurm.node.daemon.messages import StepLaunched
from flurm.node.job_directory import RECORDS_DIR, save
from flurm.unpacking.filling import record_originals
from protocol.auth.identity import Identity
from protocol.extensions import StoredCopy
from protocol.job_copies import Holder as Address
from protocol.job_copies import directory_copy_name
from protocol.job_directory import MARKER_NAME, marker_text
from tests.support.copies import Holder, contents, write

DIGEST, CLEAN, N2 = "0" * 64, Ending(5, is_clean=True), Address("n2", "n2", 6818, True)


class Node:
    """A node that is its own holder, and does the user's part in this process."""

    def __init__(self, root, monkeypatch):
        self.root, self.requests, self.sent = root, 0, 0
        settings = SimpleNamespace(spool_dir=root, trusted_uids={0}, node_name="n1")
        self.system = SimpleNamespace(env=SimpleNamespace(settings=settings, authority=SimpleNamespace(signer=None)))
        (root / RECORDS_DIR).mkdir()
        monkeypatch.setattr(short_jobs, "request_file_op", self._read)
        monkeypatch.setattr(short_jobs.peers, "exchange_with", lambda *arguments: self._exchange)

    def _read(self, request, system, block):
        with (self.root / "block").open("w+b", buffering=0) as file:
            file.write(block)
            small_trees.read_small_trees(request, file.fileno())
        return 0, (self.root / "block").read_bytes()[len(block) :]

    def _exchange(self, data):
        self.requests += 1
        self.sent += len(data)
        caller = SimpleNamespace(identity=Identity(0, 0))
        return service.serve(StoredCopy("any", data), caller, self.system).wait().body.data

    def end_job(self, job, files):
        directory = self.root / f"job-1_{job}-abcdef"
        write(directory, files | {MARKER_NAME: marker_text(DIGEST, 0)})
        save(self.root, {"uid": 1, "gid": 1, "gids": [], "user": "alice", "job_id": job, "path": str(directory)})
        return DirectoryCopy(
            job_id=job,
            run=0,
            name=directory.name,
            started_s=0,
            rank=0,
            digest=DIGEST,
            ending=CLEAN,
            uid=1,
            stage=Stage.UNSEEN,
        )

    def run_round(self, copies, holder=N2):
        return [
            advance(result.before, result.result)[0] for result in short_jobs.run_round(self.system, copies, holder)
        ]

    def restore(self, copy):
        return Holder(self.root / service.STORE_DIR, directory_copy_name(copy.name, 0)).restore()


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


def test_two_requests_store_the_files_of_each_job(node):
    copies = node.run_round([node.end_job(job, {"out/result": b"%d" % job}) for job in (1, 2, 3)])
    assert node.requests == 2
    for copy in copies:
        assert (copy.is_done, copy.holder, copy.generation) == (True, "n2", 1)
        assert node.restore(copy) == contents(node.root / copy.name)


def test_large_directory_is_left_to_a_watcher(node):
    large, small = node.run_round([node.end_job(1, {"model": os.urandom(17 << 20)}), node.end_job(2, {"a": b"a"})])
    assert not (large.is_done or large.is_short_job) and small.is_done


def test_directories_beyond_one_request_take_another(node):
    copies = node.run_round([node.end_job(job, {"a": os.urandom(900_000)}) for job in range(6)])
    assert all(copy.is_done for copy in copies) and node.requests == 3


def test_snapshot_of_many_tasks_is_sent_once(node):
    code = {f"src/{number}.py": os.urandom(50_000) for number in range(20)}

    def end_task(job):
        copy = node.end_job(job, code)
        record_originals(str(node.root / copy.name), code)
        write(node.root / copy.name, {"src/10.out": b"%d" % job})
        return copy

    copies = [copy for first in (0, 5) for copy in node.run_round([end_task(first + job) for job in range(5)])]
    assert node.sent < 1_100_000 and all(node.restore(copy)["src/7.py"] == code["src/7.py"] for copy in copies)


def test_refused_copy_does_not_affect_the_others(node):
    first, second = node.end_job(1, {"a": b"1"}), node.end_job(2, {"a": b"2"})
    head = node.root / service.STORE_DIR / directory_copy_name(first.name, 0) / "head"
    write(head.parent, {"head": json.dumps({"owner": "bob"}).encode()})
    first, second = node.run_round([first, second])
    assert not (first.is_done or first.is_short_job) and node.restore(second)["a"] == b"2"


def test_directory_without_a_holder_is_reported(node):
    (copy,) = node.run_round([node.end_job(1, {})], None)
    assert (copy.is_filled, copy.is_done, copy.problem) == (True, False, "no other machine is up")


@pytest.mark.parametrize(("ending", "is_short_job"), [(None, False), (Ending(1), False), (CLEAN, True)])
def test_array_task_is_due_when_it_ends_or_has_run_for_a_while(tmp_path, ending, is_short_job):
    (ledger := Ledger(tmp_path)).note_holders([N2], 0)
    ledger.note_launch(StepLaunched(7, 0, False, 1000, "5_2", "job-5_2-abcdef", DIGEST, rank=0), 0)
    assert not list(ledger.due(1))
    if ending:
        ledger.note_end(7, 0, ending)
    assert [copy.is_short_job for copy, _ in ledger.due(1 if ending else SHORT_TASK_S)] == [is_short_job]

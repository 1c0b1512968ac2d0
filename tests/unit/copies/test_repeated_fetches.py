"""A repeated `flurm cp` gives what a first one would, and only what has changed is sent."""

import contextlib
import mmap
import os
import random
import re
import threading
import time
from functools import partial

import pytest

from flurm.client.cp.fetched_files import FetchedFiles
from flurm.client.cp.local_edits import EditGuard, Origin
from flurm.client.cp.transfer import Copier
from flurm.trees import live, rows
from flurm.trees.calls import answer, direct
from flurm.trees.messages import DirectoryRequest, decode
from flurm.trees.source import Selection
from flurm.trees.walking import is_open_for_writing
from tests.support.code_snapshots import read_tree, write_tree


class Fetcher:
    def __init__(self, tmp_path):
        self.top, self.remote, self.local = tmp_path, tmp_path / "job/out", tmp_path / "local/out"
        self.remote.mkdir(parents=True)
        self.is_old_node, self.sent = False, 0

    def _exchange(self, request):
        if self.is_old_node:
            request = request.replace(b'"lists": true', b'"lists": false')
            request = re.sub(rb"(, [0-9]+), -1(, [0-9]+\])", rb"\1, -2\2", request)  # It takes this for a checksum.
        served = live.Directory(self.top / "job", may_have_writer=is_open_for_writing)
        reply = answer(request, DirectoryRequest, partial(live.perform, served))
        self.sent += len(decode(reply, dict)["data"])
        return reply

    def fetch(self, *, is_forced=False):
        time.sleep(0.04)
        self.sent, copier = 0, Copier(pytest.fail, lambda totals: None)
        with contextlib.closing(FetchedFiles(self.top / "db", pytest.fail)) as fetched:
            guard = EditGuard(fetched, is_forced=is_forced)
            copier.download(
                live.LiveTree(direct(self._exchange)),
                Selection("", "out"),
                str(self.local.parent),
                is_directory=True,
                guard=partial(guard.check, Origin(dict, str, "")),
                is_current=guard.is_current,
            )
        assert read_tree(self.local) == read_tree(self.remote)
        return copier.totals


@pytest.fixture
def job(tmp_path, monkeypatch):
    monkeypatch.setattr(rows, "PAGE_BYTES", 1000)
    monkeypatch.setattr(rows, "MAX_ROWS", 5)
    return Fetcher(tmp_path)


@pytest.mark.parametrize("seed", range(6))
def test_exactly_the_changed_files_are_fetched(job, seed):
    rng, names = random.Random(seed), [f"{directory}{index}" for directory in ("", "a/", "a-/") for index in range(8)]
    job.is_old_node, known = seed == 0, set()
    for _ in range(5):
        files = {name: rng.randbytes(rng.choice([0, 10, 300, 5000])) for name in rng.sample(names, rng.randrange(12))}
        write_tree(job.remote, files)
        for name in files:
            os.utime(job.remote / name, (1000, 1000))  # Neither the size nor this time may hide a change.
        lost = set(rng.sample(sorted(known), len(known) // 8))
        for name in lost:
            (job.local / name).unlink()
        known |= files.keys()
        totals, needed = job.fetch(), lost | files.keys()
        assert (totals.files, totals.unchanged) == (len(needed), len(known - needed))
        assert job.is_old_node or job.sent <= totals.size + rows.PAGE_BYTES
    assert job.fetch(is_forced=True).files == len(known)


def test_write_through_a_memory_map_is_fetched(job):
    write_tree(job.remote, {"count": b"0"})
    with (job.remote / "count").open("r+b") as file, mmap.mmap(file.fileno(), 1) as count:
        count[:] = b"1"
        job.fetch()
        count[:] = b"2"  # The page is dirty already, so no timestamp changes.
    assert job.fetch().files == 1


def test_pages_that_were_read_ahead_of_a_rewrite_are_not_mixed_with_later_ones(job):
    write_tree(job.remote, {"model": b"a" * 5000})
    served, later_ones = live.Directory(job.remote), threading.Semaphore(0)

    def call(request):
        offset, is_guess = request.cursor[1:2], live.UNKNOWN_CRC in request.cursor
        if offset == [1000]:  # The requests for the next two pages overtake this one.
            assert later_ones.acquire(timeout=10) and later_ones.acquire(timeout=10)
        if offset == [2000] and is_guess:
            with (job.remote / "model").open("r+b") as file:
                file.write(b"a" * 1000 + b"b" * 5000)
            page = live.perform(served, request)
            write_tree(job.remote, {"model": b"a" * 7000})
        else:
            page = live.perform(served, request)
        later_ones.release(1) if is_guess else None
        return page

    pieces = list(live.LiveTree(call).read(Selection("", "model")))
    assert set(b"".join(data for _, _, data in pieces)) == {ord("a")}


def test_later_pages_list_a_directory_again_only_if_it_has_changed(job, monkeypatch):
    write_tree(job.remote, {f"{number:03}": b"" for number in range(100)})
    listings, listdir = [], os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: listings.append(str(path)) or listdir(path))
    job.fetch()
    assert listings.count(str(job.remote)) <= 3
    write_tree(job.remote, {"050b": b"new"})
    assert job.fetch().files == 1

"""The tasks of an array fill their directories from a cache on the node, which the first one saves."""

import os
import threading

import pytest

from flurm.node.job_directory import remove_tree
from flurm.unpacking import array_cache, cache_files, submission_files
from protocol.job_directory import MARKER_NAME, marker_text
from tests.support.code_snapshots import LocalSource, read_tree, snapshot_of, write_tree

SUBMISSION = b'{"description": {"name": "submission"}, "shell_names": []}'
FILES = {"train.py": b"print(1)", "empty": b"", "lib/large": bytes(range(256)) * 3000}


class Array:
    """An array whose first task has run the unpacker."""

    def __init__(self, root, job=1):
        self._root, self._job, self.source = root, job, LocalSource(snapshot_of(root / "code", FILES))
        with cache_files.take_turn(first := self.directory(0)):
            self.source.unpack(first)
            array_cache.save(first, self.source.digest, SUBMISSION)
        self.cache = cache_files.locate(first)

    def directory(self, task):
        return self._root / f"jobs/job-{self._job}_{task}-abcdef"

    def fill(self, task, **options):
        return array_cache.fill_from_cache(self.directory(task), self.source.digest, has_copy=True, **options)


@pytest.fixture
def array(tmp_path):
    return Array(tmp_path)


def test_task_gets_the_snapshot_whatever_other_tasks_have_written(array):
    assert array.fill(1)
    for task in (0, 1):
        write_tree(array.directory(task), {"train.py": "changed"})
        submission_files.save(array.directory(task), SUBMISSION.replace(b"submission", b"changed"))
    directory = array.directory(2)
    assert array.fill(2) and read_tree(directory) == FILES
    assert (directory / MARKER_NAME).read_bytes() == marker_text(array.source.digest, 0)
    submission = submission_files.locate(directory)
    assert (submission.read_bytes(), submission.stat().st_mode & 0o777) == (SUBMISSION, 0o600)


def test_filled_directory_is_not_written_again(array):
    write_tree(array.directory(0), {"train.py": "changed"})
    assert array.fill(0) and read_tree(array.directory(0))["train.py"] == b"changed"


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: b"",
        lambda data: data[:50],
        lambda data: data[:-1],
        lambda data: data.replace(b"submission", b"submissiom"),
        lambda data: data.replace(b"print(1)", b"print(2)"),
    ],
)
def test_damaged_cache_is_refused_and_the_unpacker_completes_the_directory(array, damage):
    array.cache.write_bytes(damage(array.cache.read_bytes()))
    assert not array.fill(1)
    assert array.source.unpack(array.directory(1)) == FILES


def test_cache_of_another_snapshot_is_refused(array):
    assert not array_cache.fill_from_cache(array.directory(1), "0" * 64, has_copy=False)


def test_cache_that_others_could_change_is_refused(array):
    assert array.cache.parent.stat().st_mode & 0o777 == 0o700
    array.cache.parent.chmod(0o770)
    assert not array.fill(1)


def test_cache_that_belongs_to_another_user_is_refused(array, monkeypatch):
    array.cache.parent.rename(array.cache.parent.with_name(f".snapshots-{(uid := os.geteuid() + 1)}"))
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert not array.fill(1)


@pytest.mark.parametrize("limits", [(3, 1 << 20), (100, 1000)])
def test_snapshot_beyond_the_limits_is_left_to_the_task(array, limits):
    assert not array.fill(1, limits=limits) and not array.directory(1).exists()


@pytest.mark.parametrize(("limit", "value"), [("MAX_FILES", 2), ("MAX_BYTES", 2_000_000)])
def test_oldest_array_makes_room(tmp_path, monkeypatch, limit, value):
    monkeypatch.setattr(cache_files, limit, value)
    arrays = []
    for job in (1, 2, 3):
        arrays.append(Array(tmp_path, job))
        os.utime(arrays[-1].cache, (job, job))
    assert [array.cache.exists() for array in arrays] == [False, True, True]


def test_cache_is_removed_with_a_directory_of_its_array(tmp_path, array):
    other = Array(tmp_path, 2)
    remove_tree({"path": str(array.directory(0))}, -1)
    assert list(array.cache.parent.iterdir()) == [other.cache]


def test_other_tasks_wait_for_the_first(tmp_path, monkeypatch):
    is_waiting, order = threading.Event(), []
    monkeypatch.setattr(cache_files.time, "sleep", lambda seconds: is_waiting.set())

    def run_second():
        with cache_files.take_turn(tmp_path / "job-1_1-abcdef"):
            order.append("second")

    with cache_files.take_turn(tmp_path / "job-1_0-abcdef"):
        (thread := threading.Thread(target=run_second)).start()
        assert is_waiting.wait(30)
        order.append("first")
    thread.join()
    assert order == ["first", "second"]


def test_suspended_first_task_does_not_hold_up_the_others(tmp_path, monkeypatch):
    monkeypatch.setattr(cache_files, "WAIT_S", 0.01)
    with cache_files.take_turn(tmp_path / "job-1_0-abcdef"), cache_files.take_turn(tmp_path / "job-1_1-abcdef"):
        assert not cache_files.locate(tmp_path / "job-1_1-abcdef").read_bytes()

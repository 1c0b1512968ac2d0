"""Tests of the contents of a job's directory at its first and later runs."""

import itertools
import os
import shutil

import pytest

from flurm.client.errors import CommandError
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME, UNPACKING
from tests.support.code_snapshots import LocalSource, read_tree, snapshot_of, write_tree

FILES = {"train.py": b"print(1)", "todo/1": b"1", "todo/2": b"2", "lib/a.py": b"a"}


@pytest.fixture
def source(tmp_path):
    (write_tree(tmp_path / "code", FILES) / "link").symlink_to("train.py")
    return LocalSource(snapshot_of(tmp_path / "code", {}))


@pytest.fixture
def job(tmp_path):
    return tmp_path / "jobs/job-1-abcdef"


def mtimes_of(root):
    paths = (path for path in root.rglob("*") if path.name not in (MARKER_NAME, MANIFEST_NAME))
    return {path.relative_to(root): path.lstat().st_mtime_ns for path in paths}


def test_files_directories_and_links_keep_their_modification_times(tmp_path, job, source):
    for number, path in enumerate((tmp_path / "code").rglob("*")):
        os.utime(path, ns=(0, number * 10**15 + 123), follow_symlinks=False)
    source = LocalSource(snapshot_of(tmp_path / "code", {}))
    for directory in (job, job.with_name("job-2-abcdef")):  # The second job copies the files of the first.
        source.unpack(directory)
        assert mtimes_of(directory) == mtimes_of(tmp_path / "code")


def test_files_and_directories_keep_their_modes_but_no_special_bits(tmp_path, job, source):
    modes = {"train.py": 0o600, "todo/1": 0o444, "todo/2": 0o4750, "lib/a.py": 0o666, "lib": 0o2700, "todo": 0o775}
    for name, mode in modes.items():
        (tmp_path / "code" / name).chmod(mode)
    source = LocalSource(snapshot_of(tmp_path / "code", {}))
    source.unpack(job)
    (job / MARKER_NAME).write_bytes(UNPACKING)  # An interrupted attempt is repeated, also over a read-only file.
    assert source.unpack(job) == FILES
    assert {name: (job / name).stat().st_mode & 0o7777 for name in modes} == {k: v & 0o777 for k, v in modes.items()}


def test_time_before_1970_does_not_prevent_a_snapshot(tmp_path, job):
    os.utime(write_tree(tmp_path / "code", {"a": "1"}) / "a", (-5, -5))
    LocalSource(snapshot_of(tmp_path / "code", {})).unpack(job)
    assert (job / "a").stat().st_mtime == 0


@pytest.mark.parametrize("is_from_0_3_0", [False, True])
def test_later_run_finds_the_directory_as_the_last_one_left_it(tmp_path, job, source, is_from_0_3_0):
    source = LocalSource(snapshot_of(tmp_path / "code", {}), has_mtimes=not is_from_0_3_0)
    assert source.unpack(job) == FILES
    if is_from_0_3_0:
        (job / MANIFEST_NAME).unlink()
    (job / "todo/1").unlink()
    (job / "link").unlink()
    shutil.rmtree(job / "lib")
    write_tree(job, {"todo/2": "", "train.py": "changed", "checkpoint": "1"})
    left = read_tree(job), mtimes_of(job)
    for run in (1, 2):
        assert (source.unpack(job, run), mtimes_of(job)) == left


def test_job_that_removes_the_marker_keeps_its_changes(job, source):
    source.unpack(job)
    for name in (MARKER_NAME, MANIFEST_NAME, "todo/1"):
        (job / name).unlink()
    left = read_tree(write_tree(job, {"train.py": "changed"}))
    assert source.unpack(job, 1) == left


def test_interrupted_unpacking_is_completed(job, source, monkeypatch):
    def fail_after_two(files):
        yield from itertools.islice(LocalSource.chunks(source, files), 2)
        raise CommandError("no controller answers")

    with monkeypatch.context() as patch, pytest.raises(CommandError):
        patch.setattr(source, "chunks", fail_after_two)
        source.unpack(job)
    assert source.unpack(job, 1) == FILES and (job / "link").is_symlink()


def test_directory_with_only_the_output_of_a_failed_launch_is_filled(job, source):
    write_tree(job, {"slurm-1.out": "cannot unpack"})
    assert source.unpack(job, 1) == FILES | {"slurm-1.out": b"cannot unpack"}


def test_file_whose_content_a_power_failure_lost_is_restored(job, source):
    source.unpack(job)
    mtime_ns = (job / "train.py").stat().st_mtime_ns
    os.truncate(job / "train.py", 0)
    os.utime(job / "train.py", ns=(0, mtime_ns))
    assert source.unpack(job, 1) == FILES


def test_nothing_is_written_through_a_link_in_the_directory(tmp_path, job, source):
    (write_tree(job, {}) / "lib").symlink_to(outside := write_tree(tmp_path / "outside", {}))
    with pytest.raises(NotADirectoryError):
        source.unpack(job)
    assert read_tree(outside) == {}

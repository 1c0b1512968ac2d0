"""When a directory that is in use is copied, and what its copy has. The test's own process is the job."""

import contextlib
import mmap
import os
import sqlite3

import pytest

from flurm.portable import IS_LINUX, syscalls
from flurm.trees.instants import capture, events
from flurm.trees.instants.open_files import LARGE_BYTES
from flurm.trees.listing import BLOB_BYTES
from flurm.trees.messages import Commit, GetHead
from flurm.trees.restoring import restore_tree
from flurm.trees.source import read_file
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from tests.support.copies import contents, write
from tests.support.instants import Following
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.skipif(not IS_LINUX, reason="needs inotify and /proc"),
    pytest.mark.usefixtures("ignored_sigio"),
]
BINARY = b"\0\1"


@pytest.fixture(params=["events", "scans"])
def job(request, tree, holder, monkeypatch):
    if request.param == "scans":  # The user has no inotify instance left.
        monkeypatch.setattr(events, "IS_LINUX", False)
    with contextlib.ExitStack() as files:
        job = Following(tree, holder, monkeypatch, logs=["output"])
        job.open = lambda name, mode="wb": files.enter_context((tree / name).open(mode, buffering=0))
        files.callback(job.follower.activity.watches.close)
        yield job


only_with_events = pytest.mark.parametrize("job", ["events"], indirect=True)


def test_deleted_and_moved_files_stay_away_while_a_log_is_open(job, tree):
    write(tree, {"todo/a": b"a", "todo/b": b"b", "done/c": b"c"})
    job.run(12)
    job.open("log", "ab").write(b"begun\n")
    (tree / "todo/a").rename(tree / "done/a")
    (tree / "todo/b").unlink()
    assert job.run(30) == {"done/a": b"a", "done/c": b"c", "log": b"begun\n"}


def test_no_instant_is_taken_in_a_save_however_long_it_lasts(job, tree):
    write(tree, {"model.pt": b"whole"})
    job.run(12)
    (model := job.open("model.pt")).write(BINARY)
    write(tree, {"other": b"1"})
    assert job.run(90) == {"model.pt": b"whole"}
    model.close()
    assert job.run(30) == {"model.pt": BINARY, "other": b"1"}


@pytest.mark.parametrize(
    ("name", "data", "seconds"),
    [("a.csv", b"1,2\n", 30), ("a.csv", b"", 30), ("run.wandb", BINARY, 20), ("data.h5", BINARY, 630)],
)
def test_file_that_stays_open_stops_counting_as_a_save(job, name, data, seconds):
    job.open(name).write(data)
    assert job.run(seconds) == {name: data}


@only_with_events
def test_output_and_logs_need_no_freeze_and_a_quiet_directory_no_work(job, tree, holder, monkeypatch):
    output, log = job.open("output"), job.open("log", "ab")
    assert job.run(30, lambda: output.write(b".") and log.write(b"."))["log"].startswith(b"." * 20)
    job.run(12)
    holder.before = pytest.fail
    monkeypatch.setattr(Tree, "look_at", pytest.fail)
    assert not any(job.tick() for _ in range(60)) and job.job.freezes == 0


@thorough_only
@only_with_events
def test_change_costs_one_page_of_a_large_listing(job, tree, holder):
    write(tree, {f"data/{number}": b"%d" % number for number in range(6000)})
    job.run(12)
    holder.received = 0
    write(tree, {"data/17": b"changed"})
    assert job.run(12)["data/17"] == b"changed" and holder.received < holder.call(GetHead()).size / 2


@only_with_events
def test_short_saves_that_always_overlap_are_left_out(job):
    files = [job.open("0.bin")]

    def begin_another():
        files.append(job.open(f"{len(files)}.bin"))
        files[-2].write(BINARY)
        files[-2].close()

    copy = job.run(31, begin_another)
    assert len(copy) > 25 and set(copy.values()) == {BINARY}


@only_with_events
def test_series_of_large_files_at_the_speed_of_a_disk_is_one_save(job, tree):
    write(tree, {"old": b"1"})
    job.run(12)
    shards = iter(range(99))

    def save_shard():
        with (tree / f"shard-{next(shards)}").open("wb") as shard:
            shard.truncate(12 << 20)
        job.follower.read_evidence()
        os.truncate(shard.name, 0)

    assert job.run(40, save_shard) == {"old": b"1"} and len(job.run(30)) == 41


@thorough_only
@only_with_events
@pytest.mark.parametrize("style", ["in place", "renamed", "rotated"])
def test_large_checkpoints_in_quick_succession_are_separate_saves(job, tree, style):
    write(tree, {"old": b"1"})
    job.run(12)
    epochs = iter(range(99))

    def save():
        epoch = next(epochs)
        path = tree / (f"checkpoint-{epoch}" if style == "rotated" else "checkpoint")
        with (written := tree / "new" if style == "renamed" else path).open("wb") as file:
            file.truncate(12 << 20)
        job.follower.read_evidence()
        written.rename(path)
        (tree / f"checkpoint-{epoch - 1}").unlink(missing_ok=True)

    assert any(name.startswith("checkpoint") for name in job.run(30, save))


def test_last_write_through_a_map_is_copied_by_a_watcher_that_has_not_seen_it(job, tree, holder, monkeypatch):
    write(tree, {"count": b"0"})
    with (tree / "count").open("r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        mapped[:] = b"1"
        assert job.run(30) == {"count": b"1"}
        mapped[:] = b"2"
    with contextlib.closing((later := Following(tree, holder, monkeypatch)).follower.activity.watches):
        assert later.run(30) == {"count": b"2"}


def test_change_through_one_hard_link_reaches_the_other(job, tree):
    write(tree, {"a/first": b"1", "b/other": b""})
    job.run(12)
    (tree / "b/second").hardlink_to(tree / "a/first")
    job.run(12)
    write(tree, {"b/second": b"2"})
    assert job.run(30)["a/first"] == b"2"


@only_with_events
def test_changes_that_overflow_the_queue_are_found_by_a_scan(job, tree):
    write(tree, {"a": b"1", "b": b"1"})
    job.run(12)
    with open("/proc/sys/fs/inotify/max_queued_events") as limit:
        for number in range(int(limit.read()) + 1):
            os.utime(tree / "ab"[number % 2])
    write(tree, {"new/file": b"2"})
    assert job.run(30)["new/file"] == b"2"
    write(tree, {"new/file": b"3"})
    assert job.run(30)["new/file"] == b"3"


@only_with_events
def test_directory_beyond_the_limit_on_watches_is_scanned(job, tree, monkeypatch):
    def refuse(*arguments):
        raise OSError(28, "no watches left")

    monkeypatch.setattr(syscalls, "call_libc", refuse)
    for text in (b"1", b"22"):
        write(tree, {"new/file": text})
        assert job.run(30) == {"new/file": text}


def test_database_that_is_too_large_is_left_out_with_its_journals_until_it_is_closed(job, tree, holder, tmp_path):
    job.follower._max_aside_bytes, job.follower._clones = 0, False
    database = sqlite3.connect(tree / "study.db", isolation_level=None)
    database.executescript(
        "CREATE TABLE t AS SELECT zeroblob(2e6); PRAGMA journal_mode = wal; INSERT INTO t VALUES (1)"
    )
    write(tree, {"result": b"1"})
    assert job.run(30) == {"result": b"1"}
    assert job.follower.omitted == dict.fromkeys(["study.db", "study.db-shm", "study.db-wal"], capture.TOO_LARGE)
    write(tmp_path / "next", {"study.db-wal": b"stays", "other": b"goes"})
    restore_tree(holder.tree, str(tmp_path / "next"))
    assert contents(tmp_path / "next") == {"study.db-wal": b"stays", "result": b"1"}
    database.close()
    assert job.run(30).keys() == {"result", "study.db"} and not job.follower.omitted


def test_caches_and_python_environments_are_left_out_and_disturb_nothing(job, tree):
    write(tree, {"cache/CACHEDIR.TAG": b"", "env/pyvenv.cfg": b"", "env/lib/a": b"", "result": b"1"})
    (tree / ".venv").symlink_to("/elsewhere")
    job.open("cache/download").write(BINARY)
    assert job.run(30) == {"result": b"1"} and not job.follower.omitted


@only_with_events
def test_previous_generation_is_the_last_that_differs_in_more_than_logs(job, tree, holder):
    log = job.open("log", "ab")
    for text in (b"1", b"2"):
        write(tree, {"model": text})
        job.run(40, lambda: log.write(b"."))
    assert read_file(StoredTree(holder.call, holder.call(GetHead()).previous.pages), "model", 9)[1] == b"1"


@only_with_events
def test_trace_that_stays_open_across_a_save_does_not_delay_its_copy(job, tree):
    trace = job.open("losses.f32")
    job.run(5, lambda: trace.write(BINARY))
    write(tree, {"model.pt": b"whole"})
    assert job.run(30, lambda: trace.write(BINARY))["model.pt"] == b"whole"


@only_with_events
def test_no_instant_is_taken_between_files_that_each_save_overwrites_in_turn(job, tree):
    for name in ("model.pt", "optimizer.pt"):
        write(tree, {name: b"\1" * LARGE_BYTES})
        job.run(6)
    job.run(30)
    write(tree, {"model.pt": b"\2" * LARGE_BYTES})
    assert {data[0] for data in job.run(10).values()} == {1}
    write(tree, {"optimizer.pt": b"\2" * LARGE_BYTES})
    assert {data[0] for data in job.run(10).values()} == {2}


@only_with_events
@pytest.mark.parametrize("is_kept_open", [True, False])
def test_large_log_is_read_from_its_last_full_chunk_on(job, tree, monkeypatch, is_kept_open):
    def add_line():
        with contextlib.nullcontext(log) if is_kept_open else (tree / "log").open("ab", buffering=0) as file:
            file.write(b"step\n")

    write(tree, {"log": b"line\n" * BLOB_BYTES})
    log = job.open("log", "ab") if is_kept_open else None
    for _ in range(30):
        add_line()
        job.tick()
    sizes, pread = [], os.pread
    monkeypatch.setattr(
        os, "pread", lambda fd, size, offset: sizes.append(len(data := pread(fd, size, offset))) or data
    )
    for _ in range(30):
        add_line()
        job.tick()
    assert sum(sizes) < BLOB_BYTES
    assert job.run(30)["log"] == (tree / "log").read_bytes()


@only_with_events
@pytest.mark.parametrize("offset", [0, BLOB_BYTES // 2, BLOB_BYTES])
def test_log_that_is_changed_in_place_is_right_in_the_last_generation(job, tree, holder, offset):
    (log := job.open("log", "ab")).write(b"a" * (BLOB_BYTES + 9))
    job.run(30)
    with (tree / "log").open("r+b") as file:
        os.pwrite(file.fileno(), b"b", offset)
    log.write(b"c")
    job.run(30)
    log.close()
    job.follower.copy(holder.call, Commit(), has_stopped=True)
    assert holder.restore()["log"] == (tree / "log").read_bytes()

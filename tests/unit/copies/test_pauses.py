"""A copy's content at each second while a program saves checkpoints. The clock is simulated."""

import os
import signal
import time
from contextlib import ExitStack

import pytest

from flurm.portable import IS_LINUX
from flurm.util.tree_copy import listing, pauses
from flurm.util.tree_copy.sending import ChangedError, send_tree
from tests.support.copies import write
from tests.support.waiting import wait_until

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="only Linux tells whether a file is open for writing")
BINARY = b"\0" * 10


class Job:
    """A directory that is looked at once in each simulated second, and copied whenever that is possible."""

    def __init__(self, tree, holder, monkeypatch, files):
        self.tree, self.holder, self._files, self.now_s = tree, holder, files, 1000
        self.finder, self._changed_s, self._digest = pauses.PauseFinder(["output"]), {}, None
        self.copies = []
        describe = listing.describe

        def describe_in_simulated_time(path, status, *more):
            entry = describe(path, status, *more)
            return entry._replace(ctime_ns=self._changed_s.setdefault(entry, self.now_s * 10**9 + len(self._changed_s)))

        self._simulate = lambda patch: patch.setattr(listing, "describe", describe_in_simulated_time)
        self._monkeypatch = monkeypatch

    def open(self, name):
        return self._files.enter_context((self.tree / name).open("wb", buffering=0))

    def look(self):
        with self._monkeypatch.context() as patch:
            self._simulate(patch)
            now_s = self.now_s + 0.5
            found = pauses.look(str(self.tree), (), self.finder.since_s(now_s), self.finder.watched(), now_s)
            recent = {
                entry.path for entry in listing.walk(str(self.tree)) if entry.ctime_ns > (now_s - pauses.PAUSE_S) * 1e9
            }
        self.finder.observe(found)
        return found, recent

    def send(self, moment, recent):
        """Make a generation. Its time limit is converted to the real clock."""
        times = [
            entry.ctime_ns for entry in listing.walk(str(self.tree)) if entry.path in recent - set(moment.restless)
        ]
        moment = moment._replace(time_ns=min(times) - 1 if times and moment.skips_changes else None)
        send_tree(str(self.tree), self.holder.call, moment)

    def run(self, seconds, each_second=lambda: None):
        """Let time pass, and return the last copy."""
        for _ in range(seconds):
            each_second()
            found, recent = self.look()
            if found.digest != self._digest and (moment := self.finder.moment()):
                try:
                    self.send(moment, recent)
                except ChangedError as error:
                    self.finder.note_changed(error.path)
                else:
                    self.finder.note_copied()
                    self._digest = None if moment.skips_changes else found.digest
                    self.copies.append(self.holder.restore())
            self.now_s += 1
        return self.copies[-1] if self.copies else {}


@pytest.fixture
def job(tree, holder, monkeypatch):
    handler = signal.signal(signal.SIGIO, signal.SIG_IGN)
    with ExitStack() as files:
        yield Job(tree, holder, monkeypatch, files)
    signal.signal(signal.SIGIO, handler)


def save_in_place(job, step, tick):
    for name in ("model", "optimizer"):
        with job.open(name) as file:
            file.write(BINARY)
            job.run(2, tick)
            file.write(step)
        job.run(2, tick)


def save_and_rotate(job, step, tick):
    for name in ("model", "optimizer"):
        (job.tree / name).unlink(missing_ok=True)
    job.run(2, tick)
    save_in_place(job, step, tick)


def save_by_rename(job, step, tick):
    for name in ("model", "optimizer"):
        write(job.tree, {"temp": BINARY + step})
        job.run(1, tick)
        (job.tree / "temp").replace(job.tree / name)
        job.run(2, tick)


@pytest.mark.parametrize("save", [save_in_place, save_and_rotate, save_by_rename])
@pytest.mark.parametrize("has_logs", [False, True])
def test_every_copy_has_both_files_of_one_checkpoint(job, save, has_logs):
    log, database = (job.open("log"), job.open("database")) if has_logs else (None, None)

    def tick():
        if has_logs:
            log.write(b"line\n")
            database.write(BINARY)
            write(job.tree, {"progress": b"%d" % job.now_s})

    job.run(25, tick)
    for step in (b"1", b"22", b"333"):
        save(job, step, tick)
        assert job.run(4, tick)["model"] == BINARY + step
    checkpoints = [(copy.get("model"), copy.get("optimizer")) for copy in job.copies]
    assert set(checkpoints) - {(None, None)} == {(BINARY + step,) * 2 for step in (b"1", b"22", b"333")}
    assert (None, None) not in checkpoints[checkpoints.index((BINARY + b"1",) * 2) :]


def test_open_log_is_copied_as_far_as_it_has_got_and_an_open_binary_file_is_not(job):
    log, checkpoint = job.open("log"), job.open("checkpoint")
    assert job.run(25, lambda: (log.write(b"line\n"), checkpoint.write(BINARY))) == {"log": b"line\n" * 25}


def test_text_that_is_being_rewritten_keeps_its_previous_version(job):
    write(job.tree, {"state.json": b"[\n1\n]\n", "other": b"1"})
    job.run(5)
    file = job.open("state.json")
    write(job.tree, {"other": b"22"})
    assert job.run(30, lambda: file.write(b"[\n2,\n")) == {"state.json": b"[\n1\n]\n", "other": b"22"}


def test_slow_save_does_not_leave_the_copy_without_a_checkpoint(job):
    write(job.tree, {"step-1": BINARY})
    job.run(5)
    (job.tree / "step-1").unlink()
    file = job.open("step-2")
    assert job.run(60, lambda: file.write(BINARY)) == {"step-1": BINARY}
    file.close()
    assert set(job.run(5)) == {"step-2"}


def test_long_save_at_the_speed_of_a_disk_holds_back_its_finished_files(job):
    write(job.tree, {"shard-0": BINARY})
    file = job.open("shard-1")
    job.run(100, lambda: file.truncate(os.fstat(file.fileno()).st_size + 2 * pauses.MIN_SAVE_BYTES_PER_S))
    assert job.copies == []


def test_closed_file_arrives_within_30_seconds_although_the_job_never_pauses(job):
    write(job.tree, {"result": b"1"})
    closed_ns = (job.tree / "result").stat().st_ctime_ns
    wait_until(lambda: time.time_ns() > closed_ns + 20_000_000)  # The real times of later files must differ.
    job.run(1)
    assert job.run(28, lambda: write(job.tree, {f"image-{job.now_s}": BINARY}))["result"] == b"1"


def test_kill_during_a_save_gives_no_generation(job):
    file = job.open("model")
    job.run(8)
    file.close()
    job.look()
    assert job.finder.moment_after_kill() is None


def test_kill_between_saves_gives_a_generation_without_the_restless_files(job):
    write(job.tree, {"model": BINARY})
    database = job.open("database")
    job.run(25, lambda: database.write(BINARY))
    database.close()
    job.look()
    job.send(job.finder.moment_after_kill(), set())
    assert job.holder.restore() == {"model": BINARY}

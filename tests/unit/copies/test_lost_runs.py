"""However a run ends, the next one starts from the newest whole save that a reachable machine has."""

import errno
import os

import pytest
from msgspec.structs import replace

from flurm.client.errors import CommandError
from flurm.jobdir import restore
from flurm.trees.calls import CopyError
from flurm.trees.instants.verdict import Evidence, Write
from flurm.trees.writing import Writer
from flurm.unpacking import earlier_files, verdict_records
from flurm.unpacking.watch_records import RecordFile
from flurm.util.disk_space import MIN_FREE_BYTES, NoRoomError
from protocol.job_copies import BEHIND
from tests.support.copies import contents, write
from tests.support.directories import Directories

FIRST, SECOND, TORN = b"\0first", b"\0second", b"\0t"
CHANGES = {
    "half written": lambda tree: write(tree, {"model": b"\0"}),
    "not on disk": lambda tree: os.truncate(tree / "model", 0),
    "deleted": lambda tree: (tree / "model").unlink(),
    "next begun": lambda tree: write(tree, {"next/model": b"\0"}),
}


@pytest.fixture
def job(tmp_path, monkeypatch):
    """A job whose first save on n1 has been copied to n2."""
    (job := Directories(tmp_path, monkeypatch)).run("n1", {"model": FIRST, "output": b"1\n"})
    job.copy("n1", "n2")
    return job


def lose_run(job):
    job.known = replace(job.known, lost_runs=[0])


def seen(path, *, is_new):
    return {"evidence": Evidence({path: Write(2e9, None, is_new, 0)})}


def list_set_aside(job, node):
    found = contents(earlier_files.locate(job.path(node))).items()
    return {path.removeprefix(".flurm-earlier/"): data for path, data in found if data is not None}


@pytest.mark.parametrize("change", CHANGES)
def test_directory_of_a_lost_run_is_restored_and_keeps_its_output(job, change):
    CHANGES[change](job.path("n1"))
    write(job.path("n1"), {"output": b"1\n2\n"})
    lose_run(job)
    assert job.start("n1")[0] == {"model": FIRST, "output": b"1\n2\n"}


def test_file_that_has_its_size_and_time_but_not_its_data_is_restored_after_a_restart(job):
    model = job.path("n1") / "model"
    status = model.stat()
    model.write_bytes(bytes(len(FIRST)))
    os.utime(model, ns=(status.st_atime_ns, status.st_mtime_ns))
    RecordFile(job.path("n1"), 0).update(boot="an earlier one")
    assert job.start("n1")[0]["model"] == FIRST


def test_directory_that_was_synced_stays_after_a_restart(job):
    write(job.path("n1"), {"model": SECOND})
    job.kill("n1", [], boot="an earlier one")
    lose_run(job)
    assert job.start("n1") == ({"model": SECOND, "output": b"1\n"}, "")


@pytest.mark.parametrize("obstacle", ["far behind", "unreachable"])
def test_directory_of_a_lost_run_stays_without_a_recent_copy(job, obstacle):
    write(job.path("n1"), {"model": SECOND})
    lose_run(job)
    job.update(problem=BEHIND) if obstacle == "far behind" else job.off.add("n2")
    assert job.start("n1")[0]["model"] == SECOND


@pytest.mark.parametrize("node", ["n1", "n3"])
def test_overwritten_save_comes_from_the_copy_with_its_age(job, node):
    write(job.path("n1"), {"model": TORN})
    job.kill("n1", ["model"], **seen("model", is_new=False))
    job.copy("n1", "n2")
    files, notice = job.start(node)
    assert files["model"] == FIRST and "while it was saving model" in notice and " ago" in notice


def test_instant_with_the_cut_file_gives_way_to_the_one_before(job):
    write(job.path("n1"), {"model": TORN})
    job.copy("n1", "n2")
    job.kill("n1", ["model"], **seen("model", is_new=False))
    assert job.start("n1")[0]["model"] == FIRST


@pytest.mark.parametrize("node", ["n1", "n3"])
def test_whole_save_that_no_instant_has_survives_the_cut_one_after_it(job, node):
    write(job.path("n1"), {"model": SECOND, "model.new": TORN})
    job.kill("n1", ["model.new"], **seen("model.new", is_new=True))
    job.copy("n1", "n2")
    files, notice = job.start(node)
    assert files.keys() - {"output"} == {"model"} and files["model"] == SECOND and "model.new" in notice


def test_checkpoint_that_was_deleted_before_the_cut_one_comes_from_the_copy(job):
    write(tree := job.path("n1"), {"ckpt-1.pt": FIRST})
    job.copy("n1", "n2")
    (tree / "ckpt-1.pt").unlink()
    write(tree, {"ckpt-2.pt": TORN})
    job.kill("n1", ["ckpt-2.pt"], **seen("ckpt-2.pt", is_new=True))
    assert job.start("n1")[0].keys() == {"model", "output", "ckpt-1.pt"}


def test_cut_file_without_an_earlier_version_stays_and_is_named(job):
    write(job.path("n1"), {"model": TORN})
    job.kill("n1", ["model"], **seen("model", is_new=False))
    job.off.add("n2")
    files, notice = job.start("n1")
    assert files["model"] == TORN and "saving model, which may be incomplete" in notice


def test_cut_that_release_0_5_0_has_recorded_returns_to_the_copy(job):
    write(job.path("n1"), {"model": TORN})
    RecordFile(job.path("n1"), 0).update(cut="model")
    assert job.start("n1")[0]["model"] == FIRST


def test_unfinished_checkpoint_in_the_copy_of_a_lost_node_is_left_out(job):
    write(job.path("n1"), {"ckpt-1/a.pt": FIRST, "ckpt-1/b.pt": FIRST, "ckpt-2/a.pt": SECOND})
    job.copy("n1", "n2")
    job.off.add("n1")
    files, notice = job.start("n3")
    assert files.keys() == {"model", "ckpt-1/a.pt", "ckpt-1/b.pt"} and "ckpt-2" in notice


def test_directory_on_another_node_is_preferred_to_an_older_copy(job):
    write(job.path("n1"), {"model": SECOND, "new/file": b"1"})
    (job.path("n1") / "latest").symlink_to(job.path("n1") / "model")
    job.kill("n1", [])
    files, notice = job.start("n3")
    assert files == {"model": SECOND, "new/file": b"1", "latest": str(job.path("n1") / "model")}
    assert "from its directory on n1" in notice


def test_copy_that_the_controller_does_not_know_is_found(job):
    write(job.path("n1"), {"model": SECOND})
    job.copy("n1", "n3")
    job.off |= {"n1", "n2"}
    job.update(is_holder_up=False, is_given_up=True)
    assert job.start("n3")[0] == {"model": SECOND}


def test_directory_of_an_earlier_run_is_used_and_dated_when_the_newest_is_given_up(job):
    job.kill("n1", [])
    job.known = replace(job.known, nodes_of_runs={0: ["n1"], 1: ["n3"]})
    job.update(run=1, node="n3", is_holder_up=False, is_given_up=True)
    job.off |= {"n2", "n3"}
    files, notice = job.start("n1")
    assert files["model"] == FIRST and "those of run 1, last written" in notice


def test_run_starts_afresh_only_when_its_files_are_given_up(job):
    job.off |= {"n1", "n2"}
    with pytest.raises(CommandError, match="cannot reach the copy"):
        job.start("n3")
    job.update(is_given_up=True)
    files, notice = job.start("n3")
    assert not files and "starts from the snapshot" in notice


def test_restore_sets_aside_only_what_differs_also_in_write_protected_folders(job):
    write(tree := job.path("n1"), {"data/kept": b"1", "data/changed": b"1"})
    (tree / "data").chmod(0o555)
    job.copy("n1", "n2")
    (tree / "data").chmod(0o755)
    write(tree, {"data/changed": b"22", "extra/file": b"3"})
    for name in ("data", "extra"):
        (tree / name).chmod(0o555)
    inode = (tree / "data/kept").stat().st_ino
    lose_run(job)
    assert job.start("n1")[0] == {"model": FIRST, "output": b"1\n", "data/kept": b"1", "data/changed": b"1"}
    assert list_set_aside(job, "n1") == {"run-1/data/changed": b"22", "run-1/extra/file": b"3"}
    assert (tree / "data/kept").stat().st_ino == inode and (tree / "data").stat().st_mode & 0o777 == 0o555


class UnpackerDied(BaseException):
    """Stands for the death of the unpacker."""


@pytest.mark.parametrize("step", range(8))
def test_restore_can_be_interrupted_at_any_step(job, monkeypatch, step):
    whole = {"model": FIRST, "a/1": b"1", "a/2": b"2", "b": b"3"}
    write(tree := job.path("n1"), whole)
    job.copy("n1", "n2")
    write(tree, later := {"model": TORN, "a/1": b"11", "b": b"33", "c/d": b"4"})
    lose_run(job)
    steps = iter(range(99))

    def interrupting(function):
        def call(*arguments):
            if next(steps) == step:
                raise UnpackerDied
            return function(*arguments)

        return call

    with monkeypatch.context() as patch, pytest.raises(UnpackerDied):
        patch.setattr(Writer, "write", interrupting(Writer.write))
        patch.setattr(earlier_files.SetAside, "move", interrupting(earlier_files.SetAside.move))
        job.start("n1")
    assert job.start("n1")[0] == whole | {"output": b"1\n"}
    assert list_set_aside(job, "n1") == {f"run-1/{path}": data for path, data in later.items()}


def test_restore_that_fills_the_disk_frees_its_unfinished_file_and_then_needs_only_the_rest(job, monkeypatch):
    def fill_up(writer, entry, offset, data, write=Writer.write):
        write(writer, entry, offset, data[:1] if entry.path == "z" else data)
        if entry.path == "z":
            raise OSError(errno.ENOSPC, "No space left on device")

    write(job.path("n1"), {"z": SECOND})
    job.copy("n1", "n2")
    job.off.add("n1")
    with monkeypatch.context() as patch, pytest.raises(NoRoomError) as raised:
        patch.setattr(Writer, "write", fill_up)
        job.start("n3")
    assert raised.value.needed == len(SECOND) + MIN_FREE_BYTES and not (job.path("n3") / "z").exists()
    assert job.start("n3")[0] == {"model": FIRST, "z": SECOND}


def test_restore_turns_to_another_holder_when_one_fails(job, monkeypatch):
    def fail(request):
        if request["do"] == "get" and "." in request["blob"]:
            raise CopyError(errno.EHOSTUNREACH, "it does not answer")

    job.copy("n1", "n3")
    job.off.add("n1")
    job.holders["n3"].before = fail
    monkeypatch.setattr(restore, "RETRY_DELAY_S", 0)
    assert job.start("n3")[0] == {"model": FIRST}


def test_cut_checkpoint_is_set_aside_in_a_directory_without_copies(job):
    write(tree := job.path("n1"), {"ckpt-1/a.pt": FIRST, "ckpt-2/a.pt": TORN})
    job.kill("n1", ["ckpt-2/a.pt"])
    assert verdict_records.read_verdict(tree).cut == ["ckpt-2"]
    assert "ckpt-2" in restore.keep_uncopied(tree, 0) and list_set_aside(job, "n1") == {"run-1/ckpt-2/a.pt": TORN}

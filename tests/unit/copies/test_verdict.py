"""Which save the end of a run has cut. The test's own process is the job, under a real watcher's eyes."""

import io
import os
import time
import zipfile

import pytest

from flurm.portable import IS_LINUX
from flurm.trees.instants.activity import Activity
from flurm.trees.instants.checkpoints import Checkpoints
from flurm.trees.instants.open_files import LARGE_BYTES, Timing
from flurm.trees.instants.verdict import Evidence, RunEnd, judge
from flurm.trees.listing import DIRECTORY, FILE, LOG, ORIGINAL, Entry, Verdict
from flurm.trees.walking import Tree
from tests.support.copies import write

pytestmark = [pytest.mark.skipif(not IS_LINUX, reason="needs inotify"), pytest.mark.usefixtures("ignored_sigio")]
WHOLE, HALF = bytes(4 * LARGE_BYTES), bytes(2 * LARGE_BYTES)
TRAINER = {"model.safetensors": WHOLE, "optimizer.pt": WHOLE, "trainer_state.json": b"{}"}


def make_archive():
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        archive.writestr("data", WHOLE)
    return buffer.getvalue()


def inside(directory, files):
    return {f"{directory}/{name}": data for name, data in files.items()}


class Run:
    """A run that finds some old files, and is watched while it writes others."""

    def __init__(self, root, earlier=None):
        write(root, earlier or {})
        for path in root.rglob("*"):
            os.utime(path, (time.time() - 100,) * 2)
        self.root, self.activity = root, Activity(Tree(str(root)), ["output"], Timing())

    def write(self, files):
        for name, data in files.items():
            write(self.root, {name: data})
            self.activity.read_events()
        return self

    def end(self, *, dies=False, interrupted=None, is_watched=True):
        self.activity.read_events()
        evidence, now_s = self.activity.read_evidence() if is_watched else Evidence(), time.time()
        self.activity.watches.close()
        end = RunEnd(now_s - 50, [now_s] if dies else [], [] if interrupted is None else [now_s], interrupted or [])
        return judge(Tree(str(self.root)), end, evidence)


@pytest.mark.parametrize("earlier", [{}, {"model.pt": WHOLE}])
def test_file_that_its_program_has_closed_is_whole_whatever_the_exit_status(tree, earlier):
    judgement = Run(tree, earlier).write({"model.pt": WHOLE}).end()
    assert (judgement.verdict.cut, judgement.saved) == ([], "model.pt")


@pytest.mark.parametrize("is_watched", [True, False])
def test_file_that_was_closed_as_a_process_died_is_cut(tree, is_watched):
    assert Run(tree).write({"model.pt": WHOLE}).end(dies=True, is_watched=is_watched).verdict.cut == ["model.pt"]


@pytest.mark.parametrize("files", [{"model.pt": make_archive()}, {"step": b"41"}, {"train.log": HALF}])
def test_whole_archive_a_short_note_and_a_log_survive_a_death(tree, files):
    assert Run(tree).write(files).end(dies=True).verdict.cut == []


@pytest.mark.parametrize(
    ("mode", "names", "data", "is_whole"),
    [("wb", "ab", WHOLE, True), ("r+b", "ab", WHOLE, False), ("wb", "a", WHOLE, False), ("wb", "ab", WHOLE[1:], False)],
    ids=["regrown", "not truncated", "first file only", "a byte short"],
)
def test_save_that_has_grown_back_to_its_size_survives_a_death(tree, mode, names, data, is_whole):
    run = Run(tree).write({"a.pt": WHOLE, "b.pt": WHOLE})
    for name in names:
        with (tree / f"{name}.pt").open(mode, buffering=0) as file:
            for part in (data[:9], data[9:]):
                file.write(part)
                run.activity.read_events()
    assert (run.end(dies=True).verdict.cut == []) == is_whole


def test_first_checkpoint_is_whole_if_the_next_was_begun_before_a_death(tree):
    run = Run(tree).write({"ckpt-1/model.pt": WHOLE})
    time.sleep(0.02)  # The times of files are coarse.
    assert run.write({"ckpt-2/model.pt": HALF}).end(dies=True).verdict.cut == ["ckpt-2"]


def test_file_that_was_renamed_into_place_survives_a_death(tree):
    run = Run(tree, {"model.pt": WHOLE}).write({"model.new": HALF})
    (tree / "model.new").rename(tree / "model.pt")
    assert run.end(dies=True).verdict.cut == []


@pytest.mark.parametrize(("interrupted", "cut"), [(["state"], ["state"]), ([], [])])
def test_stop_cuts_exactly_what_its_victims_had_open(tree, interrupted, cut):
    assert Run(tree).write({"model.pt": WHOLE, "state": b""}).end(interrupted=interrupted).verdict.cut == cut


@pytest.mark.parametrize("name", ["train.log", "metrics.csv", "events.out.tfevents.1", "output", "a.lock"])
def test_open_log_is_no_reason_to_go_back(tree, name):
    run = Run(tree).write({"model.pt": WHOLE, name: b"\0"})
    evidence = Evidence(run.activity.read_evidence().writes, logs=["output"])
    assert judge(Tree(str(tree)), RunEnd(0, [], [time.time()], [name]), evidence).verdict.cut == []


@pytest.mark.parametrize("data", [HALF, b""])
def test_file_that_is_much_shorter_than_the_one_it_has_overwritten_is_cut(tree, data):
    verdict = Run(tree, {"model": WHOLE}).write({"model": data}).end().verdict
    assert (verdict.cut, verdict.is_new) == (["model"], False)


def test_first_archive_without_its_index_is_cut_although_a_wrapper_hides_the_signal(tree):
    verdict = Run(tree).write({"first.pt": make_archive()[:-9]}).end().verdict
    assert (verdict.cut, verdict.is_new, verdict.has_predecessor) == (["first.pt"], True, False)


@pytest.mark.parametrize("count", [0, 1, 2])
def test_checkpoint_that_lacks_files_after_a_kill_is_cut_as_a_whole(tree, count):
    run = Run(tree, inside("out/checkpoint-5", TRAINER))
    (tree / "out/checkpoint-10").mkdir()
    verdict = run.write(inside("out/checkpoint-10", dict([*TRAINER.items()][:count]))).end(interrupted=[]).verdict
    assert (verdict.cut, verdict.is_new, verdict.has_predecessor) == (["out/checkpoint-10"], True, True)


def test_checkpoint_that_is_as_large_as_the_one_before_survives_a_death(tree):
    run = Run(tree, inside("checkpoint-5", TRAINER)).write(inside("checkpoint-10", TRAINER))
    assert run.end(dies=True)[:2] == (Verdict(), "checkpoint-10")


def test_file_of_the_same_number_goes_with_a_cut_one(tree):
    run = Run(tree, {"model_1.pt": WHOLE, "optim_1.pt": WHOLE}).write({"model_2.pt": WHOLE, "optim_2.pt": b""})
    assert run.end(interrupted=["optim_2.pt"]).verdict.cut == ["model_2.pt", "optim_2.pt"]


@pytest.mark.parametrize(("dies", "cut"), [(True, ["model.pt"]), (False, [])])
def test_death_between_two_overwritten_files_cuts_the_first(tree, dies, cut):
    run, archive = Run(tree), make_archive()
    run.write({"model.pt": archive, "optimizer.pt": archive})
    run.activity.saves.rounds.current = {"model.pt": time.monotonic() - 62, "optimizer.pt": time.monotonic() - 60}
    assert run.write({"model.pt": archive}).end(dies=dies).verdict.cut == cut


def list_entries(*saves):
    """Return a listing with files that are given as (path, size), one save each minute."""
    return [
        Entry(LOG if path.endswith(".g") else FILE, path, mtime_ns=minute * 60 * 10**9, size=size * LARGE_BYTES)
        for minute, files in enumerate(saves)
        for path, size in files
    ]


LISTINGS = {
    "shards of one save": (
        [("final/model-00001-of-00002.safetensors", 9)],
        [("final/model-00002-of-00002.safetensors", 2)],
    ),
    "results of different sizes": ([("plot-1.png", 9)], [("plot-2.png", 2)]),
    "stages of a pipeline": ([("step_1/a.txt", 9), ("step_1/b.txt", 9)], [("step_2/a.txt", 2)]),
    "a new run's logs": ([("0/last.ckpt", 9), ("0/events.g", 1)], [("1/hparams.yaml", 0), ("1/events.g", 1)]),
    "a run that is named after its epochs": (
        [("lora_epoch5/ckpt-1.pt", 9), ("lora_epoch5/ckpt-2.pt", 9)],
        [("lora_epoch9/ckpt-1.pt", 9)],
    ),
    "only some are the best": (
        [("ckpt-1/last.pt", 9)],
        [("ckpt-2/last.pt", 9), ("ckpt-2/best.pt", 9)],
        [("ckpt-3/last.pt", 9)],
    ),
    "an evaluation is still to come": ([("ckpt-1/a.pt", 9)], [("ckpt-1/eval.json", 0)], [("ckpt-2/a.pt", 9)]),
    "the program has gone on": ([("ckpt-1.pt", 9)], [("ckpt-2.pt", 2)], [("final.pt", 9)]),
}


def judge_listing(entries):
    checkpoints = Checkpoints()
    for entry in entries:
        checkpoints.add(entry)
    return checkpoints.judge_instant().cut


@pytest.mark.parametrize("name", LISTINGS)
def test_listing_has_no_unfinished_checkpoint(name):
    assert judge_listing(list_entries(*LISTINGS[name])) == []


@pytest.mark.parametrize(
    ("before", "last", "cut"),
    [
        ([("a/epoch=1-step=9.ckpt", 9)], [("a/epoch=2-step=18.ckpt", 4)], "a/epoch=2-step=18.ckpt"),
        ([("saves/001/0.pt", 9), ("saves/001/1.pt", 9)], [("saves/002/0.pt", 9)], "saves/002"),
        (
            [("checkpoint-1/global_step1/a.pt", 9), ("checkpoint-1/state.json", 0)],
            [("checkpoint-2/global_step2/a.pt", 9)],
            "checkpoint-2",
        ),
        ([], [("checkpoint-1/a.pt", 9), ("checkpoint-1/checkpoint-is-incomplete.txt", 0)], "checkpoint-1"),
    ],
)
def test_listing_has_an_unfinished_checkpoint(before, last, cut):
    assert judge_listing(list_entries(before, last)) == [cut]


def test_checkpoint_that_came_with_the_snapshot_is_never_unfinished():
    first, second = list_entries([("ckpt-1/a.pt", 9)], [("ckpt-2/a.pt", 1)])
    assert judge_listing([Entry(DIRECTORY, "ckpt-1"), first, second._replace(target=ORIGINAL)]) == []

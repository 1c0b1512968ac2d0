"""Reading `metrics.jsonl` and event files on a node."""

import errno
import json
import os
import random
import tempfile
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest

from flurm.node import curve_files, job_directory
from flurm.node.daemon import curve_progress
from flurm.node.daemon.curve_progress import ProgressStore
from flurm.node.daemon.curves import find_own_records, read_many
from flurm.unpacking.originals import list_originals
from flurm.unpacking.received_metrics import encode_inherited
from protocol import curve_summary
from protocol.auth import Identity
from protocol.curves import (
    FILE_NAME,
    MAX_BUCKETS,
    MAX_CURVES,
    Curves,
    EventPieces,
    ReadCurves,
    ReadEvents,
)
from protocol.job_directory import INHERITED_NAME, MARKER_NAME, UNPACKING
from protocol.job_files import NO_DIRECTORY
from tests.support.code_snapshots import LocalSource, snapshot_of

ALICE = Identity(1001, 1001, name="alice")


def run(function, operation, block):
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(block)
        function(operation, file.fileno())
        file.seek(len(block))
        return file.read()


class Node:
    """A spool with one of alice's job directories, which is read in this process."""

    def __init__(self, root):
        self.root, self.name, self.store = root, "job-7-abcdef", ProgressStore()
        (root / job_directory.RECORDS_DIR).mkdir()
        (root / self.name).mkdir()
        job_directory.save(root, {"uid": 1001, "user": "alice", "path": str(root / self.name)})
        self.file = root / self.name / FILE_NAME

    def append(self, text):
        with self.file.open("a") as file:
            file.write(text)

    def unpack(self, files):
        LocalSource(snapshot_of(self.root / "project", files)).unpack(self.file.parent)

    def read(self, caller=ALICE, work_s=2):
        request, records = (
            ReadCurves([self.name], FILE_NAME, MAX_BUCKETS, work_s),
            find_own_records([self.name], self.root, caller),
        )
        (found,) = read_many(request, records, self.store, lambda *args: (0, run(curve_files.read_curves, *args)))
        return msgspec.json.decode(msgspec.json.encode(found), type=Curves)

    def read_events(self, sizes):
        request = msgspec.json.encode(ReadEvents(self.name, sizes))
        return msgspec.json.decode(
            run(curve_files.read_events, {"path": str(self.file.parent)}, request), type=EventPieces
        )


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def lines(*rows):
    return "".join(json.dumps(row) + "\n" for row in rows)


def points(curve):
    return [(bucket.x, bucket.mean) for bucket in curve.buckets]


def test_half_written_line_counts_once_it_is_whole(node):
    node.append('{"step": 1, "loss": 4}\n{"step": 2, "loss": 1')
    assert (node.read().values, node.read().invalid_lines) == ({"step": 1, "loss": 4}, 0)
    node.append("2}")
    assert points(node.read().curves["loss"]) == [(1, 4), (2, 12)]
    node.append('\n{"step": 3, "loss": 0}\n')
    assert (node.read().lines, node.read().invalid_lines) == (3, 0)


def test_each_line_is_parsed_once(node, monkeypatch):
    parsed, add_lines = [], curve_summary.add_lines
    monkeypatch.setattr(
        curve_summary, "add_lines", lambda summary, data: (parsed.append(data), add_lines(summary, data))
    )
    monkeypatch.setattr(curve_files, "BLOCK_BYTES", 100)
    for step in range(5):
        node.append(lines(*[{"step": step, "loss": 0.5}] * 20))
        node.read()
        node.read()
    assert b"".join(parsed) == node.file.read_bytes()


def test_file_that_is_rewritten_starts_over(node):
    node.append(lines({"loss": 1}, {"loss": 2}))
    node.read()
    node.file.write_text(lines({"loss": 7}, {"loss": 8}, {"loss": 9}))
    assert points(node.read().curves["loss"]) == [(1, 7), (2, 8), (3, 9)]


def test_long_file_has_its_last_values_before_its_curves(node):
    node.append(lines({"seed": 3}, *({"step": step, "loss": -step} for step in range(2000))))
    first = node.read(work_s=0)
    assert (first.is_complete, first.values, first.curves) == (False, {"step": 1999, "loss": -1999}, {})
    assert node.read().values == {"seed": 3, "step": 1999, "loss": -1999}


def test_odd_values_and_lines_leave_the_other_points(node):
    rows = {"step": 1, "loss": 3}, {"step": 2, "loss": float("nan")}, {"step": 3}, {"step": 4, "loss": "n/a"}
    node.append("\ufeff" + lines(*rows, {"loss": 5}, {"step": 5, "loss": 10**400}, {"step": 6, "loss": True}))
    node.append(
        '[1]\nWARNING\n\r\n{"epoch": 1, "val": {"acc": 0.5}, "tag": "\\ud800", "list": [1], "loss": Infinity}\r\n'
    )
    found = node.read()
    assert found.values == {"step": 6, "loss": "inf", "epoch": 1, "val.acc": 0.5, "tag": "?"}
    assert {name: (curve.axis, points(curve)) for name, curve in found.curves.items()} == {
        "loss": ("step", [(1, 3)]),
        "val.acc": ("epoch", [(1, 0.5)]),
    }
    assert (found.curves["loss"].not_finite, found.invalid_lines) == (3, 2)


def test_line_longer_than_a_block_is_skipped(node, monkeypatch):
    monkeypatch.setattr(curve_files, "BLOCK_BYTES", 100)
    node.append(lines({"loss": 1}, {"text": "x" * 500}, {"loss": 2}))
    assert node.read().values == {"loss": 2} and node.read().invalid_lines


def test_number_of_curves_is_bounded(node):
    node.append(lines({f"m{number}": 1 for number in range(1000)}))
    assert (len(node.read().curves), node.read().has_more_names) == (MAX_CURVES, True)


@pytest.mark.parametrize("seed", range(5))
def test_thinned_curve_keeps_the_mean_and_extremes_however_the_lines_arrive(seed):
    rng, summary = random.Random(seed), Curves()
    values = [rng.gauss() for _ in range(rng.randrange(300, 5000))]
    for start, end in pairwise([0, *sorted(rng.sample(range(len(values)), 9)), len(values)]):
        curve_summary.add_lines(summary, lines(*({"y": y} for y in values[start:end])).encode())
    curve = summary.curves["y"]
    parts = [values[at : at + curve.stride] for at in range(0, len(values), curve.stride)]
    assert MAX_BUCKETS // 2 <= len(curve.buckets) <= MAX_BUCKETS and curve.last == (len(values), values[-1])
    assert [(b.count, b.low, b.high) for b in curve.buckets] == [(len(part), min(part), max(part)) for part in parts]
    assert [bucket.mean for bucket in curve.buckets] == pytest.approx([sum(part) / len(part) for part in parts])


@pytest.mark.parametrize("caller", [Identity(1002, 1002, name="bob"), Identity(1001, 1001, name="mallory")])
def test_directory_of_another_user_counts_as_missing(node, caller):
    node.append(lines({"loss": 1}))
    assert node.read(None).values and node.read(caller) == Curves(error=NO_DIRECTORY)


def test_pipe_is_not_read(node):
    os.mkfifo(node.file)
    assert node.read().error


def test_full_store_forgets_the_oldest_of_the_user_who_has_the_most(monkeypatch):
    monkeypatch.setattr(curve_progress, "MAX_BYTES", 35)
    store, keys = ProgressStore(), [(1, "a"), (2, "b"), (2, "c"), (2, "d")]
    for key in keys:
        store.put(*key, bytes(10))
    assert [bool(store.get(*key)) for key in keys] == [True, False, True, True]


def test_event_files_are_read_from_the_known_sizes_in_bounded_pieces(node, monkeypatch):
    monkeypatch.setattr(curve_files, "MAX_EVENT_BYTES", 4)
    (node.file.parent / "runs").mkdir()
    (node.file.parent / (path := "runs/events.out.tfevents.1")).write_bytes(b"0123456")
    (node.file.parent / "model.pt").write_bytes(b"weights")
    replies = [node.read_events(sizes) for sizes in ({}, {path: 4}, {path: 9})]
    assert [([piece.data for piece in reply.pieces], reply.has_more) for reply in replies] == [
        ([b"0123"], True),
        ([b"456"], False),
        ([], False),
    ]


def test_example_in_the_manual_gives_a_curve(node, monkeypatch):
    page = Path(curve_files.__file__).parents[2] / "docs/user-guide/curves.md"
    monkeypatch.chdir(node.file.parent)
    exec(page.read_text().split("```python")[1].partition("```")[0])
    assert node.read().curves["loss"].last == (99, 0.01)


def test_numbers_as_text_and_carriage_returns_give_the_same_curve(node):
    node.append('{"step": "1", "loss": "2.5e0"}\r{"step": 2, "loss": "-1.25"}\r')
    assert points(node.read().curves["loss"]) == [(1, 2.5), (2, -1.25)]


LOCAL_RUN = lines({"step": 1, "loss": 9}, {"step": 2, "acc": 9})


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize("received", [LOCAL_RUN, LOCAL_RUN + '{"ste', LOCAL_RUN * 20000], ids=["whole", "torn", "long"])
def test_only_appended_lines_are_the_jobs(node, received, is_watched):
    node.unpack({FILE_NAME: received})
    if is_watched:
        assert node.read().error == errno.ENOENT
        node.file.touch()
        node.read()
    node.append(lines({"step": 5, "loss": 1}))
    found = node.read()
    assert (found.values, points(found.curves["loss"]), found.invalid_lines) == ({"step": 5, "loss": 1}, [(5, 1)], 0)


@pytest.mark.parametrize("text", [LOCAL_RUN, LOCAL_RUN.replace("2", "3") + lines({"step": 4})], ids=["same", "longer"])
def test_file_that_the_job_replaces_is_all_its_own(node, text):
    node.unpack({FILE_NAME: LOCAL_RUN})
    node.read()
    node.file.write_text(text)
    os.utime(node.file, (1, 1))
    assert node.read().values.keys() == {"step", "loss", "acc"}


def test_directory_that_is_being_filled_has_no_metrics(node):
    (node.file.parent / MARKER_NAME).write_bytes(UNPACKING)
    node.append(LOCAL_RUN)
    assert node.read().error == errno.ENOENT


@pytest.mark.parametrize("has_fetched_it", [False, True])
def test_continuation_with_another_snapshot_keeps_what_the_earlier_job_wrote(node, has_fetched_it):
    earlier = list_originals(snapshot_of(node.root / "earlier", {FILE_NAME: LOCAL_RUN}).manifest)
    taken_over = LOCAL_RUN + lines({"first": 1})
    node.unpack({FILE_NAME: taken_over} if has_fetched_it else {"train.py": ""})
    node.file.write_text(taken_over + lines({"second": 2}))
    (node.file.parent / INHERITED_NAME).write_bytes(encode_inherited([FILE_NAME], earlier, {}))
    assert node.read().values == {"first": 1, "second": 2}


def test_events_that_came_with_the_snapshot_are_left_out(node):
    node.unpack({"runs/tfevents.1": "old", "runs/tfevents.2": "old"})
    (node.file.parent / "runs/tfevents.2").write_text("old+new")
    pieces = node.read_events({"runs/tfevents.2": 1}).pieces
    assert [(piece.path, piece.data) for piece in pieces] == [("runs/tfevents.2", b"new")]

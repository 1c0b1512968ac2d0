"""A heartbeat file, or a log that is opened again for each line, leaves the directory quiet. A rewrite does not."""

import contextlib
import json
import pickle
from types import SimpleNamespace

import pytest

from flurm.trees.instants import activity as activity_module
from flurm.trees.instants.activity import Activity
from flurm.trees.instants.open_files import Timing
from flurm.trees.walking import Tree

WRITES = {
    "appended": ("ab", lambda step: b"loss %d\n" % step),
    "longer JSON": ("wb", lambda step: json.dumps([*range(step + 1)]).encode()),
    "longer pickle": ("wb", lambda step: pickle.dumps([*range(step + 1)])),
    "same text": ("wb", lambda step: b"state\n"),
    "appended binary": ("ab", lambda step: b"\0\1"),
}


@pytest.mark.parametrize("kind", WRITES)
def test_only_appending_text_leaves_room_for_an_instant(tmp_path, monkeypatch, kind):
    (mode, content), now_s = WRITES[kind], [0.0]
    monkeypatch.setattr(activity_module, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    activity = Activity(Tree(str(tmp_path)), (), Timing())
    with contextlib.closing(activity.watches):
        for step in range(50):
            now_s[0] += 0.1
            with (tmp_path / "file").open(mode) as file:
                file.write(content(step))
            activity.read_events()
        assert (activity.saves.choose_instant(5, now_s[0]) is not None) == (kind == "appended")
        assert ("file" in activity.saves.reopened_logs) == (kind == "appended")

        (tmp_path / "file").write_text("something else")
        activity.read_events()
        assert activity.saves.choose_instant(5, now_s[0]) is None


TOUCHES = {"utime": lambda path: path.touch(), "open": lambda path: path.open("a").close()}


@pytest.mark.parametrize("way", TOUCHES)
def test_heartbeat_file_leaves_room_for_an_instant(tmp_path, monkeypatch, way):
    now_s = [0.0]
    monkeypatch.setattr(activity_module, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    activity = Activity(Tree(str(tmp_path)), (), Timing())
    with contextlib.closing(activity.watches):
        for _ in range(50):
            now_s[0] += 0.1
            TOUCHES[way](tmp_path / "heartbeat")
            activity.read_events()
        assert activity.saves.choose_instant(5, now_s[0]) is not None

        (tmp_path / "marker").touch()  # A new empty file may be the start of a save.
        activity.read_events()
        assert activity.saves.choose_instant(5, now_s[0]) is None

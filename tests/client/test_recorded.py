"""What Slurm's commands printed for a controller's answers, FLURM's print for the same answers, to the character."""

from __future__ import annotations

import functools
import grp
import itertools
import pwd
import re
import time
from importlib import import_module

import pytest

from flurm.bridge import users
from flurm.client import texts
from flurm.client.steps.nodes import Nodes
from tests.client.recorded import USERS, PlayedBack, Recording, recordings


@pytest.fixture(autouse=True)
def the_recorded_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its users, its time zone, and none of our caller's settings."""
    for name in ("SLURM_TIME_FORMAT", "SQUEUE_FORMAT", "SQUEUE_SORT", "SINFO_FORMAT", "SLURM_BITSTR_LEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    uids = {name: uid for uid, name in USERS.items()}

    def by_uid(uid: int) -> pwd.struct_passwd:
        return pwd.struct_passwd((USERS[uid], "x", uid, uid, "", "/", "/bin/sh"))

    def by_gid(gid: int) -> grp.struct_group:
        return grp.struct_group((USERS[gid], "x", gid, []))

    monkeypatch.setattr(pwd, "getpwuid", by_uid)
    monkeypatch.setattr(pwd, "getpwnam", lambda name: by_uid(uids[name]))
    monkeypatch.setattr(grp, "getgrgid", by_gid)
    monkeypatch.setattr(users, "_kept", {})
    texts.user_name.cache_clear()
    texts.group_name.cache_clear()
    yield
    texts.user_name.cache_clear()
    texts.group_name.cache_clear()


def comparable(text: str) -> str:
    """Slurm's sdiag has equal counts in no order; its sstat writes a task's number as a time, and a byte as 1.00M; its
    scontrol compares the hashes of configurations."""
    text = re.sub(r"HASH_VAL .*\n", "", text)
    equals = itertools.groupby(text.splitlines(keepends=True), lambda line: re.findall(r" count:\d+", line) or line)
    text = "".join(line for _, lines in equals for line in sorted(lines))
    return re.sub(r" *cpu=(00:00:00|0),fs/d\S*", "", text).replace(" 1.00M ", "     1 ")


@functools.cache
def configuration():
    """The answer that FLURM's commands ask for where Slurm's read their slurm.conf."""
    return next(each for each in recordings() if list(each.argv) == ["scontrol", "show", "config"]).bodies()


@pytest.mark.parametrize("recording", recordings(), ids=lambda recording: "_".join(recording.argv))
def test_the_same_answers_give_the_same_text(
    recording: Recording, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(time, "time", lambda: float(recording.now_s))
    controller = PlayedBack(configuration() | recording.bodies(), ["ctl1", "ctl2"])
    monkeypatch.setattr(Nodes, "ask", lambda self, node, msg_type, record, timeout_s: controller.ask(msg_type, record))
    name, *words = recording.argv
    status = import_module(f"flurm.client.{name}.command").run(words, lambda: controller)
    assert comparable(capsys.readouterr().out) == comparable(recording.stdout)
    assert status == 0

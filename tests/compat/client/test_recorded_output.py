"""Given the same recorded controller responses, FLURM's commands print exactly what Slurm's printed."""

import functools
import grp
import itertools
import pwd
import re
import time
from importlib import import_module

import pytest

from flurm.client import formatting
from flurm.client.steps.node_client import NodeClient
from flurm.slurm import name_service
from tests.support.client.recordings import USERS, Recording, ReplayController, load_recordings


@pytest.fixture(autouse=True)
def recording_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduce the users and time zone of the recording host, and clear the caller's format variables."""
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
    monkeypatch.setattr(name_service, "_cache", {})
    formatting.user_name.cache_clear()
    formatting.group_name.cache_clear()
    yield
    formatting.user_name.cache_clear()
    formatting.group_name.cache_clear()


def normalise_output(text: str) -> str:
    """Remove the known quirks of Slurm's output.

    sdiag lists equal counts in arbitrary order. sstat formats a task ID as a time and one byte as 1.00M. scontrol
    compares configuration hashes.
    """
    text = re.sub(r"HASH_VAL .*\n", "", text)
    groups = itertools.groupby(text.splitlines(keepends=True), lambda line: re.findall(r" count:\d+", line) or line)
    text = "".join(line for _, lines in groups for line in sorted(lines))
    return re.sub(r" *cpu=(00:00:00|0),fs/d\S*", "", text).replace(" 1.00M ", "     1 ")


@functools.cache
def config_responses():
    """Return the recorded configuration, which FLURM's commands request where Slurm's read slurm.conf."""
    return next(
        recording for recording in load_recordings() if list(recording.argv) == ["scontrol", "show", "config"]
    ).bodies()


@pytest.mark.parametrize("recording", load_recordings(), ids=lambda recording: "_".join(recording.argv))
def test_output_matches_recording(
    recording: Recording, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(time, "time", lambda: float(recording.now_s))
    controller = ReplayController(config_responses() | recording.bodies(), ["ctl1", "ctl2"])
    monkeypatch.setattr(
        NodeClient, "request", lambda self, node, msg_type, record, timeout_s: controller.request(msg_type, record)
    )
    name, *args = recording.argv
    status = import_module(f"flurm.client.{name}.command").run(args, lambda: controller)
    assert normalise_output(capsys.readouterr().out) == normalise_output(recording.stdout)
    assert status == 0

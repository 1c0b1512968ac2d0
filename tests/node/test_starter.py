"""A script that the starter has started cannot tell, and what that declines goes as if there were none."""

import json
import os
import re
import shutil
import signal
import socket
import sys
from pathlib import Path

import pytest

from flurm.node import cgroups, spool, starter, task
from flurm.node.child import Child
from flurm.node.plan import StepPrograms, make_plan
from flurm.node.spec import OpenMode, StepEnded, StepFailedToStart, StepKey
from flurm.node.stepd import StepManager
from protocol.native import build
from tests.node.node import PATIENCE_S, USER, Node, batch, make_workplace
from tests.thorough import thorough_only

CAN_BE_THERE = sys.platform == "linux" and shutil.which("cc") and os.environ.get("FLURM_NATIVE") != "0"
pytestmark = pytest.mark.skipif(not CAN_BE_THERE, reason="no Linux, no compiler, or turned off")

PATH = "PATH=/usr/bin:/bin"
WHAT_IT_HAS = """
printf '<%s>' "$@"; pwd; read line; echo "$line"; echo error >&2; stat -c '%u %a' "$TMPDIR"
[ "$SLURM_TASK_PID $$" = "$$ $(cut -d' ' -f5 /proc/$$/stat)" ] && echo leads its own group
export SLURM_TASK_PID=; env | sort; ls /proc/self/fd; grep flags /proc/self/fdinfo/[012]
cat /proc/$$/limits /proc/$$/oom_score_adj
exec grep -E '^(Umask|[UG]id|Groups|Sig[BI]|Cap|NoNew|Cpus_allowed)' /proc/self/status
"""
WHO_STARTED = "head -c 15 /proc/$$/environ > first\n"
"""The one difference: where in the environment its own number stands."""
OF_LIBC = re.compile(r"(?<=SigIgn:\\t0{7})[01][08]")
"""Two signals that libc keeps for itself: make leaves them ignored, and a fork of Python cannot undo that."""


@pytest.fixture(scope="module")
def nodes():
    """With the starter, and without."""
    with_it = Node(make_workplace())
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLURM_NATIVE", "0")
        without = Node(make_workplace())
    yield with_it, without
    with_it.close()
    without.close()


def story(node, script, **changes):
    """How a job ends and what it has written; and whether the starter has started it."""
    for each in node.work.iterdir():
        shutil.rmtree(each) if each.is_dir() else each.unlink()
    for name in ("in", "out"):
        (node.work / name).write_text("from before\n")
        os.chown(node.work / name, USER.pw_uid, USER.pw_gid)
    node.launcher.launch(batch(1, "", node.work, script=script.encode(), **{"std_out": f"{node.work}/out"} | changes))
    ended = node.wait_for(StepEnded | StepFailedToStart, 1)
    node.launcher.forget(1)
    files = {each.name: each.read_bytes() for each in node.work.iterdir() if each.is_file()}
    by_starter = files.pop("first", b"") == b"SLURM_TASK_PID="
    told = ended.wait_status, ended.slurm_rc, getattr(ended, "error", None), sorted(files.items())
    return OF_LIBC.sub("", repr(told).replace(str(node.place), "")), by_starter


def test_it_is_built_and_the_python_is_written_for_its_source():
    assert starter.is_there() and build.digest(build.NODE) == starter.SOURCES, "run `make native`"


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"argv": ("", "a b", "", "\udcff"), "std_in": "in", "std_err": "err", "open_mode": OpenMode.APPEND},
        {"environment": (PATH, "SLURM_RLIMIT_NOFILE=99", "SLURM_RLIMIT_CORE=18446744073709551615", "SLURM_UMASK=027")},
        {"environment": (PATH, "TMPDIR=scratch", "SLURM_TASK_PID=1", "ODD=ä\n\udcff", "EMPTY=")},
        {"cpu_ids": (max(os.sched_getaffinity(0)), 1000), "memory_mib": 500, "gids": (USER.pw_gid, 54323)},
        {"cpu_ids": (1000,)},
    ],
    ids=["plain", "files", "limits", "environment", "resources", "other-cpus"],
)
def test_a_script_has_what_it_would_have_from_python(nodes, changes):
    (ours, by_starter), (theirs, also) = (
        story(node, f"#!/bin/sh\n{WHO_STARTED}{WHAT_IT_HAS}", **changes) for node in nodes
    )
    assert (by_starter, also) == (True, False)
    assert "leads its own group" in ours and ours == theirs


@pytest.mark.parametrize(
    ("interpreter", "changes", "said"),
    [
        ("/no/shell", {}, "bad interpreter"),
        ("/bin/sh", {"work_dir": "/no/folder"}, "couldn't chdir"),
        ("/bin/sh", {"std_in": "none"}, "Could not open stdin"),
        ("/bin/sh", {"std_err": "."}, "Could not open stderr"),
        ("/bin/sh", {"std_err": "/dev/stdout", "environment": ("TMPDIR=/no/folder",)}, "ran"),
        ("/bin/sh", {"environment": ("TMPDIR=/no/folder",), "open_mode": OpenMode.APPEND}, "Unable to create TMPDIR"),
        ("/bin/sh", {"environment": ("ZERO=a\0b",)}, "null byte"),
        ("/bin/sh", {"environment": ("LONG=" + "x" * (1 << 18),)}, "too long"),
    ],
    ids=["interpreter", "folder", "input", "errors", "device", "tmpdir", "zero", "long"],
)
def test_what_goes_wrong_is_said_as_without_it(nodes, interpreter, changes, said):
    ours, theirs = (story(node, f"#!{interpreter}\necho ran\n", **changes)[0].replace("\\'", "'") for node in nodes)
    assert said in ours and ours == theirs


def test_who_reads_a_jobs_output_from_a_pipe_hears_why_it_did_not_begin(nodes):
    node = nodes[0]
    pipe = node.fifo("pipe")
    node.launcher.launch(batch(2, "", node.work, script=b"#!/no/shell\n", std_out=str(pipe)))
    assert "bad interpreter" in pipe.read_text()
    assert node.wait_for(StepFailedToStart, 2).stage == "exec"


def plan_of(work, programs=StepPrograms(), **changes):  # noqa: B008
    return make_plan(batch(1, "", work, **changes), "n1", "n1", programs=programs)


def told_by(pid, channel, *, goes=True):
    """What a starter tells until it has executed or declined, and how it ends."""
    child = Child({})
    child.follow(pid, channel)
    if goes:
        child.let_go()
        channel.settimeout(PATIENCE_S)
        child.hear()
    channel.close()
    if child.stderr >= 0:
        os.close(child.stderr)
    return child, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def own_of(plan):
    return task.tasks_of(plan, Path("/bin/true"))[0]


def test_it_leaves_to_python_whatever_a_plan_has_beyond_what_it_knows(nodes):
    work = nodes[0].work
    plans = [
        plan_of(work, StepPrograms(task_prolog="/bin/true")),
        plan_of(work, environment=("SLURM_GET_USER_ENV=1",)),
        plan_of(work) | {"private": {"/tmp": "/elsewhere"}},
        plan_of(work) | {"denied": [[195, 0]]},
        plan_of(work) | {"of_a_later_day": 1},
    ]
    assert [starter.spawn(plan, own_of(plan), None) for plan in plans] == [None] * len(plans)


def test_it_enters_the_steps_control_group_or_declines(nodes, tmp_path):
    plan, group = plan_of(nodes[0].work, std_out="/dev/null"), cgroups.StepGroup(tmp_path)
    assert told_by(*starter.spawn(plan, own_of(plan), group))[0].is_declined
    (tmp_path / "cgroup.procs").touch()
    child, status = told_by(*starter.spawn(plan, own_of(plan), group))
    assert (child.has_begun, status, (tmp_path / "cgroup.procs").read_text()) == (True, 0, "0")


def test_it_touches_nothing_of_the_users_where_its_manager_is_gone_before_the_spool_knows(nodes):
    plan = plan_of(nodes[0].work, std_out="untouched")
    assert told_by(*starter.spawn(plan, own_of(plan), None), goes=False)[1] == 1
    assert not (nodes[0].work / "untouched").exists()


def test_a_job_that_is_cancelled_while_the_starter_declines_does_not_begin(nodes, tmp_path):
    plan = plan_of(nodes[0].work, std_in="none")
    manager = StepManager(plan, tmp_path, None)
    child = manager.tasks[0]
    manager._spawn(child)
    child.let_go()
    child.channel.settimeout(PATIENCE_S)
    assert json.loads(child.channel.recv(99, socket.MSG_PEEK)) == {"declines": True}
    manager._obey({"do": "signal", "signum": signal.SIGTERM, "target": "script"})
    manager._hear(child)
    assert manager.tasks == [child] and os.waitpid(child.pid, 0)[1] == signal.SIGTERM
    for end in (manager.wakeup, manager.waker):
        end.close()
    manager.control.close(None)


def test_the_spool_names_the_script_and_not_the_starter_that_declined(nodes):
    node = nodes[0]
    node.run(3, "echo $$", std_in="/dev/zero")
    assert spool.read_record(node.spool / StepKey(3).name, spool.STARTED)["script_pid"] == int(node.output(3))


@thorough_only
def test_under_sanitizers_it_declines_words_that_are_cut_short_or_of_another_release(nodes, tmp_path, monkeypatch):
    shutil.copy(build.NODE / "starter.c", tmp_path)
    flags = ["-fsanitize=address,undefined", "-fno-sanitize-recover=all", "-Wextra", "-Werror"]
    monkeypatch.setattr(starter, "PROGRAM", str(build.build_starter(tmp_path, flags)))
    plan = plan_of(nodes[0].work, std_out="/dev/null", cpu_ids=(0,), memory_mib=100)
    words = starter._words(plan, own_of(plan), None)

    def is_declined(given):
        monkeypatch.setattr(starter, "_words", lambda *_: given)
        child, status = told_by(*starter.spawn(plan, own_of(plan), None))
        assert status == child.is_declined
        return child.is_declined

    assert all(is_declined(words[:count]) for count in range(1, len(words)))
    assert is_declined([0, *words[1:]]) and not is_declined(words)

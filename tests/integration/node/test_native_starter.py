"""Tests that the native (C) starter launches a script exactly as the Python path does.

A launch that the starter declines falls back to the Python path.
"""

import json
import os
import re
import shutil
import signal
import socket
import sys
from pathlib import Path

import pytest

from flurm.node import cgroups, spool, starter
from flurm.node.launch.plan import StepdSettings, make_plan
from flurm.node.step_events import StepEnded, StepFailedToStart
from flurm.node.stepd import task
from flurm.node.stepd.manager import Stepd
from flurm.node.stepd.task_process import TaskProcess
from flurm.slurm.launch.spec import OpenMode, StepKey
from protocol.native import build
from tests.support.node.harness import TIMEOUT_S, USER, LauncherHarness, batch_spec, make_node_directory
from tests.thorough import thorough_only

CAN_BUILD_STARTER = sys.platform == "linux" and shutil.which("cc") and os.environ.get("FLURM_NATIVE") != "0"
pytestmark = pytest.mark.skipif(not CAN_BUILD_STARTER, reason="needs Linux, a compiler and native builds enabled")

PATH = "PATH=/usr/bin:/bin"
DUMP_PROCESS_STATE = """
printf '<%s>' "$@"; pwd; read line; echo "$line"; echo error >&2; stat -c '%u %a' "$TMPDIR"
[ "$SLURM_TASK_PID $$" = "$$ $(cut -d' ' -f5 /proc/$$/stat)" ] && echo leads its own group
export SLURM_TASK_PID=; env | sort; ls /proc/self/fd; grep flags /proc/self/fdinfo/[012]
cat /proc/$$/limits /proc/$$/oom_score_adj
exec grep -E '^(Umask|[UG]id|Groups|Sig[BI]|Cap|NoNew|Cpus_allowed)' /proc/self/status
"""
RECORD_FIRST_VARIABLE = "head -c 15 /proc/$$/environ > first\n"
"""Detects the one difference between the two paths: the position of SLURM_TASK_PID in the environment."""
LIBC_SIGNAL_BITS = re.compile(r"(?<=SigIgn:\\t0{7})[01][08]")
"""Matches two signals reserved by libc. make leaves them ignored, and a forked Python cannot reset them."""


@pytest.fixture(scope="module")
def nodes():
    """Yield two nodes: one that uses the native starter and one that does not."""
    native_node = LauncherHarness(make_node_directory())
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLURM_NATIVE", "0")
        python_node = LauncherHarness(make_node_directory())
    yield native_node, python_node
    native_node.close()
    python_node.close()


def run_and_summarize(node, script, **changes):
    """Run a job, and return a summary of its result and files and whether the starter launched it."""
    for path in node.work.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    for name in ("in", "out"):
        (node.work / name).write_text("from before\n")
        os.chown(node.work / name, USER.pw_uid, USER.pw_gid)
    node.launcher.launch(
        batch_spec(1, "", node.work, script=script.encode(), **{"std_out": f"{node.work}/out"} | changes)
    )
    ended = node.wait_for(StepEnded | StepFailedToStart, 1)
    node.launcher.purge(1)
    files = {path.name: path.read_bytes() for path in node.work.iterdir() if path.is_file()}
    by_starter = files.pop("first", b"") == b"SLURM_TASK_PID="
    summary = ended.wait_status, ended.slurm_rc, getattr(ended, "error", None), sorted(files.items())
    return LIBC_SIGNAL_BITS.sub("", repr(summary).replace(str(node.directory), "")), by_starter


def test_starter_is_built_and_matches_expected_source_digest():
    assert starter.is_available() and build.digest(build.NODE_DIR) == starter.SOURCES, "run `make native`"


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
def test_script_process_state_matches_python_launch(nodes, changes):
    (native_result, by_starter), (python_result, python_by_starter) = (
        run_and_summarize(node, f"#!/bin/sh\n{RECORD_FIRST_VARIABLE}{DUMP_PROCESS_STATE}", **changes) for node in nodes
    )
    assert (by_starter, python_by_starter) == (True, False)
    assert "leads its own group" in native_result and native_result == python_result


@pytest.mark.parametrize(
    ("interpreter", "changes", "message"),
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
def test_launch_errors_match_python_launch(nodes, interpreter, changes, message):
    native_result, python_result = (
        run_and_summarize(node, f"#!{interpreter}\necho ran\n", **changes)[0].replace("\\'", "'") for node in nodes
    )
    assert message in native_result and native_result == python_result


def test_exec_error_reaches_reader_of_output_fifo(nodes):
    node = nodes[0]
    pipe = node.fifo("pipe")
    node.launcher.launch(batch_spec(2, "", node.work, script=b"#!/no/shell\n", std_out=str(pipe)))
    assert "bad interpreter" in pipe.read_text()
    assert node.wait_for(StepFailedToStart, 2).stage == "exec"


def build_plan(work, programs=StepdSettings(), **changes):  # noqa: B008
    return make_plan(batch_spec(1, "", work, **changes), "n1", "n1", programs=programs)


def drive_starter(pid, channel, *, release=True):
    """Follow a starter until it executes or declines, and return its child handle and exit code.

    If `release` is false, close the channel without letting the starter proceed.
    """
    child = TaskProcess({})
    child.attach(pid, channel)
    if release:
        child.release()
        channel.settimeout(TIMEOUT_S)
        child.read_messages()
    channel.close()
    if child.stderr >= 0:
        os.close(child.stderr)
    return child, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def first_task(plan):
    return task.task_plans(plan, Path("/bin/true"))[0]


def test_plans_with_unsupported_features_fall_back_to_python(nodes):
    work = nodes[0].work
    plans = [
        build_plan(work, StepdSettings(task_prolog="/bin/true")),
        build_plan(work, environment=("SLURM_GET_USER_ENV=1",)),
        build_plan(work) | {"private": {"/tmp": "/elsewhere"}},
        build_plan(work) | {"denied": [[195, 0]]},
        build_plan(work) | {"of_a_later_day": 1},
    ]
    assert [starter.spawn(plan, first_task(plan), None) for plan in plans] == [None] * len(plans)


def test_host_without_slurms_commands_uses_the_starter(nodes):
    plan = build_plan(nodes[0].work, StepdSettings(command_dir="/usr/local/bin"))
    assert starter._is_supported_plan(plan, None)


def test_starter_joins_step_cgroup_or_declines(nodes, tmp_path):
    plan, group = build_plan(nodes[0].work, std_out="/dev/null"), cgroups.Cgroup(tmp_path)
    assert drive_starter(*starter.spawn(plan, first_task(plan), group))[0].starter_declined
    (tmp_path / "cgroup.procs").touch()
    child, status = drive_starter(*starter.spawn(plan, first_task(plan), group))
    assert (child.has_started, status, (tmp_path / "cgroup.procs").read_text()) == (True, 0, "0")


def test_starter_opens_no_user_file_if_stepd_dies_before_recording_start(nodes):
    plan = build_plan(nodes[0].work, std_out="untouched")
    assert drive_starter(*starter.spawn(plan, first_task(plan), None), release=False)[1] == 1
    assert not (nodes[0].work / "untouched").exists()


def test_job_cancelled_while_starter_declines_does_not_start(nodes, tmp_path):
    plan = build_plan(nodes[0].work, std_in="none")
    stepd = Stepd(plan, tmp_path, None)
    child = stepd.tasks[0]
    stepd._spawn(child)
    child.release()
    child.channel.settimeout(TIMEOUT_S)
    assert json.loads(child.channel.recv(99, socket.MSG_PEEK)) == {"declines": True}
    stepd._handle_command({"do": "signal", "signum": signal.SIGTERM, "target": "script"})
    stepd._read_task_messages(child)
    assert stepd.tasks == [child] and os.waitpid(child.pid, 0)[1] == signal.SIGTERM
    for end in (stepd.wakeup, stepd.waker):
        end.close()
    stepd.control.close(None)


def test_spool_records_script_pid_instead_of_declining_starter(nodes):
    node = nodes[0]
    node.run(3, "echo $$", std_in="/dev/zero")
    assert spool.read_record(node.spool / StepKey(3).name, spool.STARTED)["script_pid"] == int(node.output(3))


@thorough_only
def test_sanitized_starter_declines_truncated_or_wrong_version_arguments(nodes, tmp_path, monkeypatch):
    shutil.copy(build.NODE_DIR / "starter.c", tmp_path)
    flags = ["-fsanitize=address,undefined", "-fno-sanitize-recover=all", "-Wextra", "-Werror"]
    monkeypatch.setattr(starter, "PROGRAM", str(build.build_starter(tmp_path, flags)))
    plan = build_plan(nodes[0].work, std_out="/dev/null", cpu_ids=(0,), memory_mib=100)
    args = starter._build_args(plan, first_task(plan), None)

    def is_declined(candidate_args):
        monkeypatch.setattr(starter, "_build_args", lambda *_: candidate_args)
        child, status = drive_starter(*starter.spawn(plan, first_task(plan), None))
        assert status == child.starter_declined
        return child.starter_declined

    assert all(is_declined(args[:count]) for count in range(1, len(args)))
    assert is_declined([0, *args[1:]]) and not is_declined(args)

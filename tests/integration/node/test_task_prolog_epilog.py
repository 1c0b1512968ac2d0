"""Tests of TaskProlog and TaskEpilog, which run as the user before and after the script."""

import os
from pathlib import Path

import pytest

from flurm.node.launch.plan import StepdSettings
from flurm.node.prolog_epilog import program_settings
from flurm.node.step_events import StepEnded, StepStarted
from flurm.node.stepd.manager import Stepd
from flurm.node.stepd.task_prolog import parse_task_prolog_output
from flurm.slurm.launch.spec import SignalTarget
from tests.support.core.configured_site import load_config
from tests.support.node.harness import USER, LauncherHarness, batch_spec, wait_until
from tests.thorough import thorough_only


def write_script(node: LauncherHarness, name: str, body: str) -> str:
    """Write an executable shell script into the node's directory and return its path."""
    path = node.directory / name
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return str(path)


def run_job(node: LauncherHarness, script: str, **programs: str) -> StepEnded:
    """Run job 1 with the given site programs and wait for it to end."""
    node.launcher.launch(batch_spec(1, script, node.work), StepdSettings(**programs))
    return node.wait_for(StepEnded, 1)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("export NEW=a b ", {"OLD": "1", "NEW": "a b "}),
        ("export SPACED = x", {"OLD": "1", "SPACED": " x"}),
        ("unset OLD", {}),
        ("  export NEW=1", {"OLD": "1"}),
        ("export NOTHING", {"OLD": "1"}),
        ("something else", {"OLD": "1"}),
    ],
)
def test_task_prolog_output_changes_environment(line, expected):
    assert parse_task_prolog_output(f"{line}\n", {"OLD": "1"}).environment == expected


def test_task_prolog_export_unset_and_print_apply_to_job(node):
    prolog = write_script(
        node, "prolog", "echo export SCRATCH=/x y; echo unset SLURM_JOB_USER; echo 'print made /x'; echo lost >&2"
    )
    run_job(node, "echo [$SCRATCH] ${SLURM_JOB_USER-gone}", task_prolog=prolog)
    assert node.output(1) == "made /x\n[/x y] gone\n"


def test_tmpdir_exported_by_task_prolog_is_created(node):
    run_job(
        node,
        'test -w "$TMPDIR" && echo $TMPDIR',
        task_prolog=write_script(node, "prolog", "echo export TMPDIR=$PWD/mine"),
    )
    assert node.output(1) == f"{node.work}/mine\n"


def test_tmpdir_is_checked_only_after_task_prolog(node):
    tmpdir = node.work / "scratch" / "mine"
    job = batch_spec(1, "echo $TMPDIR", node.work, environment=("PATH=/usr/bin:/bin", f"TMPDIR={tmpdir}"))
    node.launcher.launch(job, StepdSettings(task_prolog=write_script(node, "prolog", 'mkdir -p "$TMPDIR"')))
    node.wait_for(StepEnded, 1)
    assert node.output(1) == f"{tmpdir}\n"


def test_a_task_prolog_runs_as_the_user_in_the_jobs_directory(node):
    prolog = write_script(node, "prolog", 'echo "print $(id -u) $(pwd) $SLURM_SCRIPT_CONTEXT $SLURM_CONF"')
    run_job(node, "true", task_prolog=prolog, slurm_conf="/etc/slurm/slurm.conf")
    assert node.output(1) == f"{USER.pw_uid} {node.work} prolog_task /etc/slurm/slurm.conf\n"


def test_failing_task_prolog_prevents_script(node):
    ended = run_job(node, "echo ran", task_prolog=write_script(node, "prolog", "exit 5"))
    assert (ended.wait_status, node.output(1)) == (5 << 8, "slurmstepd-n1: error: TaskProlog failed status=5\n")


def test_missing_task_prolog_prevents_script(node):
    ended = run_job(node, "echo ran", task_prolog="/no/such/prolog")
    assert ended.wait_status and "ran" not in node.output(1)


def test_job_can_be_killed_during_task_prolog(node):
    gate = node.fifo("gate")
    prolog = write_script(node, "prolog", f"echo > {gate}; exec sleep 600")
    node.launcher.launch(batch_spec(1, "echo ran", node.work), StepdSettings(task_prolog=prolog))
    node.wait_for(StepStarted, 1)
    gate.read_text()
    node.launcher.signal(1, 9, SignalTarget.ALL)
    assert node.wait_for(StepEnded, 1).wait_status and "ran" not in node.output(1)


def test_task_epilog_runs_after_script_and_keeps_its_exit_status(node):
    epilog = write_script(node, "epilog", "echo lost; echo seen $SLURM_SCRIPT_CONTEXT $(id -u) >&2; exit 9")
    ended = run_job(node, "echo ran; exit 3", task_epilog=epilog)
    assert (ended.wait_status, node.output(1)) == (3 << 8, f"ran\nseen epilog_task {USER.pw_uid}\n")


@pytest.mark.keys("UnkillableStepProgram", "UnkillableStepTimeout")
def test_unkillable_step_runs_unkillable_step_program(tmp_path, monkeypatch):
    tmp_path.chmod(0o755)
    script = tmp_path / "unkillable"
    script.write_text(f"#!/bin/sh\necho $SLURM_JOB_ID $SLURM_STEP_ID > {tmp_path}/pipe\n")
    script.chmod(0o755)
    os.mkfifo(tmp_path / "pipe")
    site = program_settings(load_config(f"UnkillableStepProgram={script}", "UnkillableStepTimeout=1"))
    programs = {"unkillable": site.unkillable, "unkillable_s": site.unkillable_s}
    plan = {"job_id": 7, "step": "batch", "node": "n1", "memory_mib": 0, "cpu_ids": [], "programs": programs}
    stepd = Stepd(plan, Path(tmp_path), None)
    monkeypatch.setattr(stepd, "_reap_children", lambda: True)
    stepd._clean_up()
    assert (stepd.unkillable, (tmp_path / "pipe").read_text()) == (True, "7 batch\n")


def test_print_directive_strips_leading_whitespace():
    assert parse_task_prolog_output("print   a  b\nprint\n", {}).lines == ["a  b"]


@thorough_only
@pytest.mark.parametrize(("duration_s", "completes"), [(1.2, True), (600, False)])
def test_task_epilog_of_killed_job_gets_limited_time(node, duration_s, completes):
    epilog = write_script(node, "epilog", f"sleep {duration_s} && : > cleaned")
    node.launcher.launch(batch_spec(1, "sleep 600", node.work), StepdSettings(task_epilog=epilog, unkillable_s=8))
    node.wait_for(StepStarted, 1)
    node.launcher.terminate(1, 0)
    assert (node.wait_for(StepEnded, 1).unkillable, (node.work / "cleaned").exists()) == (False, completes)


@thorough_only
def test_task_epilog_resumes_when_suspended_job_is_terminated(node):
    epilog = write_script(node, "epilog", ": > begun; sleep 2.5; : > cleaned")
    node.launcher.launch(batch_spec(1, "true", node.work), StepdSettings(task_epilog=epilog))
    wait_until((node.work / "begun").exists)
    node.launcher.suspend(1)
    node.launcher.terminate(1)
    node.wait_for(StepEnded, 1)
    assert (node.work / "cleaned").exists()

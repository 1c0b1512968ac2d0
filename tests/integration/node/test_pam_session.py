"""Batch scripts under UsePAM with real libpam and modules that refuse, hang or crash."""

import os
import sys
from pathlib import Path

import pytest

import flurm
from tests.support.node.pam_stack import CALLS, HOOK, SHOW_SESSION, install_pam_stack
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import Sandbox
from tests.thorough import thorough_only

pytestmark = [pytest.mark.skipif(bool(skip_reason("22.05")), reason=str(skip_reason("22.05"))), thorough_only]

SOURCE = Path(flurm.__file__).parents[1]
CANNOT_OPEN = "1 1 slurmstepd: error: UsePAM: cannot open a session of the PAM service slurm for daemon: "


@pytest.fixture
def host():
    with Sandbox(munged=False) as sandbox:
        sandbox.expose_paths(Path(sys.executable), Path(os.__file__), SOURCE, Path(sys.executable).resolve())
        install_pam_stack(sandbox)
        yield sandbox


def run(host, script="echo ran", *, user="root", timeout_s=30):
    """Return "1 EXIT_CODE OUTPUT" for a job, after checking that another job has run meanwhile."""
    argv = [sys.executable, "-m", "tests.support.node.pam_stack", script, str(timeout_s)]
    result = host.run(argv, user, cwd=str(SOURCE))
    other, _, output = result.stdout.partition("\n")
    assert (result.exit, other) == (0, "2 0 other"), result
    return output


def test_session_is_open_while_the_script_runs(host):
    assert run(host, f"echo script >> {CALLS}; id -un; exit 3") == "1 3 daemon\n"
    assert (
        host.read(CALLS) == "open_session slurm daemon daemon ctl 0\nscript\nclose_session slurm daemon daemon ctl 0\n"
    )


def test_refusal_fails_the_job_with_the_message_of_the_module(host):
    host.write(HOOK, "echo not today; exit 1")
    assert run(host).startswith(f"{CANNOT_OPEN}pam_open_session: System error; not today")


def test_hung_module_fails_the_job_and_is_killed(host):
    host.write(HOOK, "exec sleep 601")
    assert run(host, timeout_s=0.5) == f"{CANNOT_OPEN}no answer within 0.5 s\n"
    assert "sleep 601" not in host.run(["ps", "-e", "-o", "args"]).stdout


def test_crash_in_a_module_fails_the_job(host):
    host.write(HOOK, "kill -KILL $PPID")
    assert run(host) == f"{CANNOT_OPEN}the process that called the PAM modules was killed by signal 9\n"


@pytest.mark.parametrize("action", ["exit 1", "exec sleep 601"])
def test_failure_to_close_the_session_keeps_the_result(host, action):
    host.write(HOOK, f"[ $PAM_TYPE = open_session ] || {action}")
    assert run(host, timeout_s=2) == "1 0 ran\n"


def test_unprivileged_daemon_opens_the_session_as_itself(host):
    assert run(host, SHOW_SESSION, user="alice") == "1 0 333 444 0 5 0022 unset\n"
    assert host.read(CALLS).startswith("open_session slurm alice alice ctl 1001\n")

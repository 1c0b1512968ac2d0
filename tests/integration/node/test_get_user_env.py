"""Tests of `--get-user-env`. A login profile is user code and must affect only its own job."""

import os
import signal

import pytest

from flurm.config import Config
from flurm.node.launch.plan import StepdSettings
from flurm.node.prolog_epilog import program_settings
from flurm.node.step_events import StepEnded, StepEvent, StepFailedToStart
from tests.support.node.harness import USER, LauncherHarness, batch_spec

GET_USER_ENV = ("PATH=/usr/bin:/bin", "SLURM_GET_USER_ENV=1")


def launch_with_profile(
    node: LauncherHarness, profile: str, script: str = "echo ${MARK-none}", **programs: object
) -> None:
    """Write the user's `.profile` and launch job 1, which requests the login environment."""
    (node.work / ".profile").write_text(profile)
    spec = batch_spec(
        1,
        script,
        node.work,
        environment=(*GET_USER_ENV, "SLURM_RLIMIT_NOFILE=77"),
        home=str(node.work),
        shell="/bin/sh",
    )
    node.launcher.launch(spec, StepdSettings(**programs))


def run_with_profile(
    node: LauncherHarness, profile: str, kind: type[StepEvent] = StepEnded, **programs: object
) -> StepEvent:
    """Launch job 1 with a login profile and wait for its event of type `kind`."""
    launch_with_profile(node, profile, **programs)
    return node.wait_for(kind, 1)


def test_script_sees_variables_exported_by_profile(node):
    run_with_profile(node, "export MARK='a\n b='; echo welcome")
    assert node.output(1) == "a b=\n"


def test_profile_runs_as_user_with_job_limits_and_no_daemon_fds(node):
    run_with_profile(node, "{ id -u; id -g; ulimit -n; ls /proc/self/fd; env | grep -c PYTHON; } > seen")
    uid, gid, max_files, *fds, leaked = (node.work / "seen").read_text().split()
    assert (int(uid), int(gid), max_files, leaked) == (USER.pw_uid, USER.pw_gid, "77", "0")
    assert {int(fd) for fd in fds} <= {0, 1, 2, 3, 10}  # 3 belongs to ls and 10 to the shell.


@pytest.mark.parametrize("profile", ["sleep 1000", "exec cat /dev/zero", "exit", "kill -9 $$"])
def test_failing_profile_falls_back_to_submitted_environment(node, profile):
    ended = run_with_profile(node, f"export MARK=1; {profile}", login_s=0.5)
    assert (ended.wait_status, node.output(1)) == (0, "none\n")


def test_background_process_of_profile_does_not_delay_job(node):
    run_with_profile(node, "sleep 1000 & export MARK=$!")
    background_pid = int(node.output(1))
    with pytest.raises(ProcessLookupError):
        os.kill(background_pid, 0)


def test_a_profile_runs_in_the_jobs_control_group(node):
    groups = node.directory / "groups"
    groups.mkdir()
    node.launcher._cgroup_root = str(groups)
    ready = node.fifo("up")
    launch_with_profile(node, f"echo $PPID > {ready}; sleep 1000")
    task = ready.read_text().strip()
    assert (groups / "job_1/step_batch/cgroup.procs").read_text() == task


def test_a_job_can_be_cancelled_while_its_profile_hangs(node):
    ready = node.fifo("up")
    launch_with_profile(node, f"echo > {ready}; sleep 1000")
    ready.read_text()
    node.launcher.terminate(1, 20)
    assert os.waitstatus_to_exitcode(node.wait_for(StepEnded, 1).wait_status) == -signal.SIGTERM


def test_profile_that_kills_its_parent_ends_only_its_job(node):
    ended = run_with_profile(node, "kill -9 $PPID")
    assert (os.waitstatus_to_exitcode(ended.wait_status), ended.lost) == (-signal.SIGKILL, False)


@pytest.mark.keys("SchedulerParameters.requeue_setup_env_fail", "SchedulerParameters.no_env_cache")
@pytest.mark.parametrize("option", ["requeue_setup_env_fail", "no_env_cache"])
def test_login_failure_fails_launch_if_site_requires_environment(node, option):
    assert program_settings(Config(scheduler_parameters=f"bf_continue,{option}")).login_required
    failed = run_with_profile(node, "exit", StepFailedToStart, login_required=True)
    assert (failed.stage, failed.slurm_rc) == ("login", 4014)
    assert failed.error == (
        f"cannot load the login environment of {USER.pw_name}: the login shell exited before printing its environment"
    )

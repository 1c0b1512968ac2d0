"""`--get-user-env`: a profile is the user's program, and costs nobody but its own job anything."""

import os
import signal

import pytest

from flurm.config import Config
from flurm.node.plan import StepPrograms
from flurm.node.programs import programs_of
from flurm.node.spec import Event, StepEnded, StepFailedToStart
from tests.node.node import USER, Node, batch

ASKED = ("PATH=/usr/bin:/bin", "SLURM_GET_USER_ENV=1")


def launch(node: Node, profile: str, script: str = "echo ${MARK-none}", **programs: object) -> None:
    """Starts a job that wants the environment which this profile makes."""
    (node.work / ".profile").write_text(profile)
    spec = batch(
        1, script, node.work, environment=(*ASKED, "SLURM_RLIMIT_NOFILE=77"), home=str(node.work), shell="/bin/sh"
    )
    node.launcher.launch(spec, StepPrograms(**programs))


def run(node: Node, profile: str, kind: type[Event] = StepEnded, **programs: object) -> Event:
    launch(node, profile, **programs)
    return node.wait_for(kind, 1)


def test_a_script_finds_what_its_users_profile_exports(node):
    run(node, "export MARK='a\n b='; echo welcome")
    assert node.output(1) == "a b=\n"


def test_a_profile_runs_as_the_user_within_the_jobs_limits_and_sees_no_files_of_the_daemon(node):
    run(node, "{ id -u; id -g; ulimit -n; ls /proc/self/fd; env | grep -c PYTHON; } > seen")
    uid, gid, handles, *fds, leaked = (node.work / "seen").read_text().split()
    assert (int(uid), int(gid), handles, leaked) == (USER.pw_uid, USER.pw_gid, "77", "0")
    assert {int(fd) for fd in fds} <= {0, 1, 2, 3, 10}  # 3: the listing's own, 10: the shell's


@pytest.mark.parametrize("profile", ["sleep 1000", "exec cat /dev/zero", "exit", "kill -9 $$"])
def test_a_job_runs_with_what_was_submitted_where_its_profile_does_not_end_well(node, profile):
    ended = run(node, f"export MARK=1; {profile}", login_s=0.5)
    assert (ended.wait_status, node.output(1)) == (0, "none\n")


def test_what_a_profile_leaves_in_the_background_does_not_hold_the_job_up(node):
    run(node, "sleep 1000 & export MARK=$!")
    agent = int(node.output(1))
    with pytest.raises(ProcessLookupError):
        os.kill(agent, 0)


def test_a_profile_runs_in_the_jobs_control_group(node):
    groups = node.place / "groups"
    groups.mkdir()
    node.launcher._cgroup_root = str(groups)
    up = node.fifo("up")
    launch(node, f"echo $PPID > {up}; sleep 1000")
    task = up.read_text().strip()
    assert (groups / "flurm-job1/job00001.0.batch/cgroup.procs").read_text() == task


def test_a_job_can_be_cancelled_while_its_profile_hangs(node):
    up = node.fifo("up")
    launch(node, f"echo > {up}; sleep 1000")
    up.read_text()
    node.launcher.terminate(1, 20)
    assert os.waitstatus_to_exitcode(node.wait_for(StepEnded, 1).wait_status) == -signal.SIGTERM


def test_a_profile_that_kills_whoever_runs_it_ends_its_own_job_alone(node):
    ended = run(node, "kill -9 $PPID")
    assert (os.waitstatus_to_exitcode(ended.wait_status), ended.lost) == (-signal.SIGKILL, False)


@pytest.mark.keys("SchedulerParameters.requeue_setup_env_fail", "SchedulerParameters.no_env_cache")
@pytest.mark.parametrize("word", ["requeue_setup_env_fail", "no_env_cache"])
def test_a_site_may_have_jobs_without_their_login_environment_put_back(node, word):
    assert programs_of(Config(scheduler_parameters=f"bf_continue,{word}")).login_required
    failed = run(node, "exit", StepFailedToStart, login_required=True)
    assert (failed.stage, failed.slurm_rc) == ("login", 4014)
    assert failed.error == (
        f"cannot load the login environment of {USER.pw_name}: the login shell exited before printing its environment"
    )

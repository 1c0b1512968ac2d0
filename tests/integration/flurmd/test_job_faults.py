"""Launch failures that a user can cause affect only that user's job and never drain the node."""

import os

from flurm.slurm.site_programs import run_site_program
from protocol.constants import JobStateFlag, MessageType
from tests.support.flurmd.cluster import USER
from tests.support.flurmd.fake_controller import launch_request
from tests.thorough import thorough_only


def test_prolog_runs_without_a_variable_that_is_too_long_for_execve():
    environment = {"SLURM_JOB_ID": "7", "SLURM_JOB_WORK_DIR": "/" + "é" * 65530}
    assert (
        run_site_program(["/bin/sh", "-c", 'test "$SLURM_JOB_ID ${SLURM_JOB_WORK_DIR-unset}" = "7 unset"'], environment)
        is None
    )


def test_prolog_runs_when_its_variables_together_exceed_arg_max():
    large = {f"V{number}": "x" * 100_000 for number in range(os.sysconf("SC_ARG_MAX") // 100_000 + 1)}
    assert run_site_program(["/bin/sh", "-c", 'test "$SLURM_JOB_ID" = 7'], large | {"SLURM_JOB_ID": "7"}) is None


@thorough_only
def test_failed_login_shell_holds_the_job_without_reporting_a_node_fault(site):
    site.append_conf("SchedulerParameters=requeue_setup_env_fail,nohold_on_prolog_fail")
    site.start()
    site.jobs.add(7)
    request = launch_request(
        7, "true", str(site.work), USER.pw_uid, USER.pw_gid, environment=["SLURM_GET_USER_ENV=1"], envc=1
    )
    request.cred.credential.id.pw_name, request.cred.credential.id.pw_shell = USER.pw_name, "/bin/false"
    assert site.node.call_rc(MessageType.REQUEST_BATCH_JOB_LAUNCH, request) == 0
    requeue = site.controller.wait_for(MessageType.REQUEST_JOB_REQUEUE, 7).record
    assert requeue.flags == JobStateFlag.REQUEUE_HOLD | JobStateFlag.LAUNCH_FAILED
    assert not site.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)

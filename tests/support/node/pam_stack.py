"""A PAM stack for the service "slurm" inside a sandbox, which records its calls.

Run this module in the sandbox with `SCRIPT TIMEOUT` to launch a batch script without a cluster.
"""

import os
import sys

import structlog

from flurm.node.launch.plan import StepdSettings
from flurm.node.step_events import StepEnded, StepFailedToStart
from tests.support.node.harness import LauncherHarness, batch_spec, make_node_directory
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox

CALLS = f"{CLUSTER_DIR}/pam-calls"
HOOK = f"{CLUSTER_DIR}/pam-hook"
"""A script that the stack sources at each call, if it exists."""
SHOW_SESSION = "echo $(ulimit -Sn) $(ulimit -Hn) $(ulimit -Sc) $(nice) $(umask) ${FROM_PAM-unset}"
_RECORD = f"""\
#!/bin/sh
echo $PAM_TYPE $PAM_SERVICE $PAM_USER $PAM_RUSER $PAM_RHOST $(id -u) >> {CALLS}
[ ! -e {HOOK} ] || . {HOOK}
"""
_STACK = f"""\
auth required pam_permit.so
account required pam_deny.so
session required pam_limits.so conf={CLUSTER_DIR}/limits.conf
session required pam_umask.so umask=0057
session required pam_env.so envfile={CLUSTER_DIR}/pam-environment
session required pam_exec.so stdout {CLUSTER_DIR}/pam-record
"""
_LIMITS = "alice soft nofile 333\nalice hard nofile 444\nalice hard core 0\nalice - priority 5\n"


def install_pam_stack(sandbox: Sandbox, *, foreign: bool = False) -> None:
    """Replace /etc/pam.d for the sandbox's processes, or with `foreign` for those in its other Slurm release."""
    sandbox.write(f"{CLUSTER_DIR}/pam-record", _RECORD, mode=0o755)
    sandbox.write(f"{CLUSTER_DIR}/limits.conf", _LIMITS)
    sandbox.write(f"{CLUSTER_DIR}/pam-environment", "FROM_PAM=1\n")
    sandbox.write(f"{CLUSTER_DIR}/pam-stack", _STACK)
    sandbox.write(CALLS, "", mode=0o666)
    mount = f"mount -t tmpfs -o mode=755 pam /etc/pam.d && cp {CLUSTER_DIR}/pam-stack /etc/pam.d/slurm"
    result = sandbox.run(mount, foreign=foreign)
    assert result.exit == 0, result


def run_batch_script(script: str, timeout_s: float) -> None:
    """Run a script with UsePAM, and meanwhile one without, and print the exit code and output of each."""
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    node = LauncherHarness(make_node_directory())
    try:
        node.launcher.launch(batch_spec(1, script, node.work), StepdSettings(use_pam=True, pam_timeout_s=timeout_s))
        for job_id, ended in ((2, node.run(2, "echo other")), (1, node.wait_for((StepEnded, StepFailedToStart), 1))):
            print(job_id, os.waitstatus_to_exitcode(ended.wait_status), node.output(job_id), end="")
    finally:
        node.close()


if __name__ == "__main__":
    run_batch_script(sys.argv[1], float(sys.argv[2]))

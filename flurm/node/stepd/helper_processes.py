"""Child processes of a stepd other than its tasks.

They run task epilogs and UnkillableStepProgram, write messages to the job's output, and do other work as the user. The
stepd itself never touches the user's files.
"""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from flurm.node.cgroups import Cgroup
from flurm.node.event_loop import wait_readable
from flurm.node.process_setup import become_user, close_fds_except, enter_job, fork_with_signals_blocked
from flurm.node.stepd import task_prolog
from flurm.node.stepd.task import message_prefix
from flurm.node.stepd.task_files import write_task_error

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


_WRITE_TIMEOUT_S = 1.0


def fork_as_user(plan: StepPlan, cgroup: Cgroup | None, work: Callable[[], object], *keep_fds: int) -> int:
    """Fork a child that calls `work` inside the job as the job's user, and return its PID."""
    pid = fork_with_signals_blocked()
    if pid == 0:
        try:
            close_fds_except(*keep_fds)
            enter_job(plan, cgroup)
            become_user(plan)
            os.chdir("/tmp")  # noqa: S108  # Same fallback directory as in Slurm.
            work()
        finally:
            os._exit(0)
    return pid


def fork_as_user_unconfined(plan: StepPlan, work: Callable[[], object], *keep_fds: int) -> int:
    """Fork a child that calls `work` as the job's user outside the job's cgroup, and return its PID.

    `work` must not execute any program.
    """
    unconfined = plan.copy()
    unconfined["denied"] = []
    return fork_as_user(unconfined, None, work, *keep_fds)


def task_epilog_paths(plan: StepPlan) -> list[str]:
    """Return the programs to run after a task: srun's --task-epilog, then the site's TaskEpilog."""
    user_epilog = plan["task_epilog"] if "srun" in plan else ""
    return [path for path in (user_epilog, plan.get("programs", {}).get("task_epilog")) if path]


def run_epilogs(plan: StepPlan, task_env: dict[str, str], stderr: int) -> None:
    """Run a task's epilogs with its environment and stderr. Call it through `fork_as_user`."""
    os.dup2(stderr, 2)
    with contextlib.suppress(OSError, ValueError):
        os.chdir(plan["work_dir"])
    for path in task_epilog_paths(plan):
        _run_epilog(path, plan, plan["environment"] | task_env)


def _run_epilog(path: str, plan: StepPlan, environment: dict[str, str]) -> None:
    """Run one task epilog, writing an error to stderr if it cannot be executed."""
    try:
        task_prolog.run_task_epilog(path, environment, plan["programs"]["slurm_conf"])
    except OSError as error:
        write_task_error(2, f"TaskEpilog {path} cannot be executed: {error.strerror}", message_prefix(plan))


def write_as_user(plan: StepPlan, stderr: int, data: bytes) -> bool:
    """Write `data` to the job's stderr from a child process that runs as the user.

    Return False if the write blocks for more than a second, for example on a pipe with no reader.
    """
    reader, writer = os.pipe()
    try:
        pid = fork_with_signals_blocked()
        if pid == 0:
            try:
                close_fds_except(stderr, writer)
                become_user(plan)
                os.write(stderr, data)
            finally:
                os._exit(0)
    finally:
        os.close(writer)
        ended = wait_readable([reader], _WRITE_TIMEOUT_S)
        os.close(reader)
    if not ended:
        os.kill(pid, signal.SIGKILL)
    return bool(ended)


def spawn_unkillable_step_program(program: str, plan: StepPlan) -> None:
    """Start UnkillableStepProgram as this process's user without waiting for it."""
    environment = {"SLURM_JOB_ID": str(plan["job_id"]), "SLURM_STEP_ID": plan["step"]}
    try:
        subprocess.Popen(
            [program],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
    except OSError as error:
        print(f"flurm stepd: UnkillableStepProgram {program}: {error.strerror}", file=sys.stderr, flush=True)

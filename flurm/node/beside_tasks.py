"""The children that a step's manager has beside its tasks: for epilogs, a line in the job's output, other work that
is the user's, and the site's program for what cannot be killed.

As with tasks, the manager itself touches nothing of the user's. Standard library only.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from typing import Any

from flurm.node import task_programs
from flurm.node.cgroups import StepGroup
from flurm.node.identity import become_user, enter_job, fork, let_go
from flurm.node.loop import with_input
from flurm.node.task import speaker_of
from flurm.node.task_files import complain

__all__ = ["as_user", "as_user_unconfined", "epilogs_of", "run_epilogs", "say", "spawn_detached"]

_SAY_PATIENCE_S = 1.0


def as_user(plan: dict[str, Any], cgroup: StepGroup | None, work: Callable[[], object], *kept: int) -> int:
    """Has a child do some work in the job, with its identity and these open files; returns its process number."""
    pid = fork()
    if pid == 0:
        try:
            let_go(*kept)
            enter_job(plan, cgroup)
            become_user(plan)
            os.chdir("/tmp")  # noqa: S108 the user's, as in Slurm
            work()
        finally:
            os._exit(0)
    return pid


def as_user_unconfined(plan: dict[str, Any], work: Callable[[], object]) -> int:
    """Like `as_user`, but outside the job's cgroup. The work must not execute any program."""
    return as_user(plan | {"denied": ()}, None, work)


def epilogs_of(plan: dict[str, Any]) -> list[str]:
    """What is to be run after a task: srun's --task-epilog, then the site's TaskEpilog."""
    return [path for path in (plan.get("task_epilog"), plan.get("programs", {}).get("task_epilog")) if path]


def run_epilogs(plan: dict[str, Any], own: dict[str, str], stderr: int) -> None:
    """Runs those of a task, whose own variables and error output these are; for `as_user`."""
    os.dup2(stderr, 2)
    with contextlib.suppress(OSError, ValueError):
        os.chdir(plan["work_dir"])
    for path in epilogs_of(plan):
        _run_epilog(path, plan, plan["environment"] | own)


def _run_epilog(path: str, plan: dict[str, Any], environment: dict[str, str]) -> None:
    try:
        task_programs.run_task_epilog(path, environment, plan["programs"]["slurm_conf"])
    except OSError as error:
        complain(2, f"TaskEpilog {path} cannot be executed: {error.strerror}", speaker_of(plan))


def say(plan: dict[str, Any], stderr: int, data: bytes) -> bool:
    """Has a child with the user's identity say something in the job's error output. A pipe that nobody reads keeps that
    child waiting, and its manager for a second at most: then it is False."""
    reader, writer = os.pipe()
    try:
        pid = fork()
        if pid == 0:
            try:
                let_go(stderr, writer)
                become_user(plan)
                os.write(stderr, data)
            finally:
                os._exit(0)
    finally:
        os.close(writer)
        ended = with_input([reader], _SAY_PATIENCE_S)
        os.close(reader)
    if not ended:
        os.kill(pid, signal.SIGKILL)
    return bool(ended)


def spawn_detached(program: str, plan: dict[str, Any]) -> None:
    """Starts the site's UnkillableStepProgram as this process's user; nobody waits for it."""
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

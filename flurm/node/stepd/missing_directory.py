"""The handling of a task that cannot enter its working directory, on a cluster without a slurm.conf.

Slurm would run it in /tmp or in a new, empty directory, where a program may well succeed with a wrong result. Here, a
batch script and the tasks on a step's first node fail. Those on its other nodes start in the user's home, because
multi-node scripts often need the directory only on the first. So do the workers of `flurm.Executor`.

The directory is never created, since the next job would then run in it. Output that belongs there is appended to a file
in the home directory instead.
"""

import os
from typing import TYPE_CHECKING, NamedTuple

from flurm.node.stepd.task_files import is_within
from protocol.job_directory import MISSING_DIRECTORY_TEXT, WORKER_VARIABLE

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan, TaskPlan


class Fallback(NamedTuple):
    """The plans with which a task opens its files in the home directory, and what it tells its user."""

    plan: StepPlan
    task_plan: TaskPlan
    message: str
    is_fatal: bool


def find_fallback(plan: StepPlan, task_plan: TaskPlan) -> Fallback | None:
    """Return how a task goes on without its working directory, or None if it has it or behaves as in Slurm."""
    if not plan.get("programs", {}).get("requires_work_dir") or "code" in plan.get("run", ()):
        return None
    if (reason := _try_to_enter(plan["work_dir"])) is None:
        return None
    has_home = _try_to_enter(plan["home"]) is None
    is_added_shell = "tasks" in plan and "tunnel_server" in plan  # Its job is running, and has deleted the directory.
    is_worker = WORKER_VARIABLE in plan.get("environment", ())
    is_fatal = not (has_home and (is_added_shell or is_worker or not plan.get("is_first_node", True)))
    problem = f"{plan['work_dir']} on {plan['node']}: {reason}"
    if is_fatal:
        message = f"{MISSING_DIRECTORY_TEXT} {problem}; send your files with --sync, or choose a directory with --chdir"
    elif is_worker:  # A notice would leave an output file behind.
        message = ""
    else:
        message = f"cannot use the working directory {problem}; starting in {plan['home']}"
    home_plan, home_task = plan.copy(), _with_output_in_home(plan, task_plan)
    home_plan["work_dir"] = plan["home"] if has_home else "/"
    home_plan["append"] = plan["append"] or home_task != task_plan
    if is_fatal and task_plan["stdin"]:  # It is probably in the missing directory, and its error would hide this one.
        home_task["stdin"] = os.devnull
    return Fallback(home_plan, home_task, message, is_fatal)


def _with_output_in_home(plan: StepPlan, task_plan: TaskPlan) -> TaskPlan:
    def move(path: str | None) -> str | None:
        return f"{plan['home']}/slurm-{plan['job_id']}.out" if path and is_within(plan["work_dir"], path) else path

    moved = task_plan.copy()
    moved["stdout"], moved["stderr"] = move(task_plan["stdout"]), move(task_plan["stderr"])
    return moved


def _try_to_enter(directory: str) -> str | None:
    """Change to a directory, and return the reason if that fails."""
    try:
        os.chdir(directory)
    except (OSError, ValueError) as error:
        return getattr(error, "strerror", None) or str(error)
    return None

"""The step of a task's setup that puts the job's Python environment first on PATH."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node.job_directory import may_use_cache
from flurm.node.venvs.store import Store, read_stamp
from flurm.util.interpreter import package_environment
from protocol.venvs import BUILD_FAILED_TEXT, READY_NOTICE

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


class VenvError(Exception):
    """A job's environment cannot be built. uv has written its reason to the task's stderr."""


def activate(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Build the job's environment on this node if it has one, and return the task's variables. Raises VenvError."""
    if (code := plan.get("run", {}).get("code")) is None or "venv" not in code:
        return environment
    store, run = Store(Path(code["directory"])), plan["run"]["number"]
    try:
        # Each run builds the job's own layer again, because a power failure may have cut its files short.
        is_built = store.exists() and read_stamp(store.own) == str(run)
        if not (is_built or (may_use_cache(plan) and _build_without_uv(plan, environment))):
            _build({"code": code, "run": run, "node": plan["node"], "environment": environment})
    except (OSError, VenvError) as error:
        raise VenvError(f"{BUILD_FAILED_TEXT} of {code['venv']} on {plan['node']}: {error}") from None
    if "tunnel_server" in plan:
        os.write(2, f"{READY_NOTICE}\n".encode())  # `flurm dev` waits for this.
    return activated_variables(plan, environment)


def activated_variables(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Return a task's variables in the environment of its job, as the job's user."""
    store = Store(Path(plan["run"]["code"]["directory"]))
    return {name: value for name, value in environment.items() if name != "PYTHONHOME" or "tunnel_server" in plan} | {
        "PATH": f"{store.own}/bin:{environment.get('PATH', os.defpath)}",
        "VIRTUAL_ENV": str(store.own),
        "UV_PROJECT_ENVIRONMENT": str(store.own),  # Otherwise `uv run` would build another in the job's directory.
    }


def _build_without_uv(plan: StepPlan, environment: dict[str, str]) -> bool:
    from flurm.node.venvs.build import build_without_uv  # Imported late to keep the stepd small.

    return build_without_uv(plan["run"]["code"], plan["node"], environment)


def _build(request: dict[str, object]) -> None:
    # The job's own variables, such as PYTHONPATH, are meant for uv and must not affect the program that runs it.
    status = subprocess.run(
        [sys.executable, "-P", "-s", "-m", f"{__package__}.build"],
        env=package_environment(), cwd="/", input=json.dumps(request).encode(), stdout=2, check=False,
    ).returncode  # fmt: skip
    if status < 0:
        raise VenvError(f"the build was ended by signal {-status}; --mem may be too low")
    if status:
        raise VenvError("correct the error above, or submit the job with --no-venv")

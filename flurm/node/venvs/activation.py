"""The step of a task's setup that puts the job's Python environment first on PATH."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node.venvs.store import Store
from flurm.util.interpreter import package_environment
from protocol.venvs import BUILD_FAILED_TEXT, READY_NOTICE, SELECTION_GUARD, resolved_variables

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

_FOREIGN_VARIABLES = ("UV_PROJECT", "UV_PROJECT_ENVIRONMENT", "UV_WORKING_DIR")
"""The submitter's values would lead uv away from the snapshot and its environment."""


class VenvError(Exception):
    """A job's environment cannot be built. uv has written its reason to the task's stderr."""


def activate(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Build the job's environment on this node if it has one, and return the task's variables. Raises VenvError."""
    if (code := plan.get("run", {}).get("code")) is None or "venv" not in code:
        return environment
    store, run = Store(Path(code["directory"])), plan["run"]["number"]
    try:
        is_built = store.exists() and store.is_built(run)
        if not (is_built or (run == 0 and _build_without_uv(plan, environment))):
            _build({"code": code, "run": run, "node": plan["node"], "environment": environment})
    except (OSError, VenvError) as error:
        raise VenvError(f"{BUILD_FAILED_TEXT} of {code['venv']} on {plan['node']}: {error}") from None
    if "tunnel_server" in plan:
        os.write(2, f"{READY_NOTICE}\n".encode())  # `flurm dev` waits for this.
    return activated_variables(plan, environment)


def activated_variables(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Return a task's variables in the environment of its job, as the job's user."""
    code = plan["run"]["code"]
    store, variables = Store(Path(code["directory"])), resolved_variables(code.get("venv_resolution")) | environment
    removed = _FOREIGN_VARIABLES if "tunnel_server" in plan else (*_FOREIGN_VARIABLES, "PYTHONHOME")
    kept = {
        name: value for name, value in variables.items() if name not in removed and SELECTION_GUARD.get(name) != value
    }
    path = f"{store.tools}:{store.own}/bin:{environment.get('PATH', os.defpath)}"
    guard = SELECTION_GUARD if "venv_arguments" in code else {}
    return guard | kept | {"PATH": path, "VIRTUAL_ENV": str(store.own)}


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

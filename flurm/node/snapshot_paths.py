"""The step of a task's setup that makes its search paths lead to its snapshot, and not to the live project.

It runs as the job's user, once the directory is filled.
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from protocol.job_directory import ROOTS_VARIABLE

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

# Making a Path costs more than most of the calls here.
# ruff: noqa: PTH100, PTH110

SEARCH_PATHS = ("PATH", "LD_LIBRARY_PATH", "JULIA_LOAD_PATH", "NODE_PATH", "PERL5LIB", "R_LIBS")
"""The project's directories stay in these, after the snapshot's, since git usually ignores what was built there."""
HOOK_DIR = str(Path(__file__).with_name("import_hook"))
_ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")


def redirect(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Return a task's variables with the directories of its project replaced by those of its snapshot."""
    code, roots = plan.get("run", {}).get("code"), environment.get(ROOTS_VARIABLE, "").splitlines()
    if code is None or not roots:
        return environment
    changed, directory = {}, code["directory"]
    for name in filter(environment.__contains__, SEARCH_PATHS):
        changed[name] = ":".join(dict.fromkeys(_with_counterparts(environment[name].split(":"), roots, directory)))
    python_path = environment["PYTHONPATH"].split(":") if environment.get("PYTHONPATH") else []
    python_path = [_find_counterpart(entry, roots, directory) or entry for entry in python_path]
    if "image" not in plan and any(map(os.path.isdir, roots)):  # Elsewhere, nothing can lead back to the project.
        python_path = [HOOK_DIR, *(entry for entry in python_path if not entry.endswith("/flurm/node/import_hook"))]
    return environment | changed | ({"PYTHONPATH": ":".join(python_path)} if python_path else {})


def _with_counterparts(entries: Sequence[str], roots: Sequence[str], directory: str) -> Iterator[str]:
    for entry in entries:
        counterpart = _find_counterpart(entry, roots, directory)
        if counterpart and not any(os.path.exists(f"{entry}/../{mark}") for mark in _ENVIRONMENT_MARKS):
            yield counterpart
        yield entry


def _find_counterpart(entry: str, roots: Sequence[str], directory: str) -> str | None:
    """Return where the snapshot has a path of the project, or None."""
    if not entry.startswith("/") or f"{entry}/".startswith(f"{directory}/"):
        return None
    path = os.path.abspath(entry)
    for root in roots:
        if f"{path}/".startswith(f"{root}/") and os.path.exists(counterpart := directory + path.removeprefix(root)):
            return counterpart
    return None

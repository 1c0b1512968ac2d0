"""Asking uv at submission, where the user's indexes and settings apply. All functions raise CommandError.

The user's own uv judges their files, because it wrote them. FLURM's, which the nodes run too, says what they can use.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from uv import find_uv_bin

from flurm.client.errors import CommandError
from flurm.client.options import is_false_value
from flurm.util.uv_projects import find_workspace
from protocol.venvs import Resolution

TIMEOUT_S = 600.0
"""uv may have to download Python, or build a package to learn its dependencies."""
_IGNORED_VARIABLES = ("UV_FROZEN", "UV_LOCKED", "UV_PROJECT", "UV_WORKING_DIR")
_PIN = re.compile(r"(?m)^[\w.\[\],-]+(?:===?| @ git\+).*")
_NO_VENV = "submit the job with --no-venv"


class UvError(CommandError):
    """uv has refused. The message ends with its own."""


def find_lock_directory(project: Path) -> Path:
    """Return the directory in which uv keeps the lock of a project."""
    try:
        return find_workspace(find_uv_bin(), project)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"cannot run uv: {error}; reinstall FLURM, or {_NO_VENV}") from None


def check_lock(lock: Path, work_dir: Path, arguments: Sequence[str]) -> None:
    """Make sure that a lock matches its project, and that nodes can install the selected packages from it."""
    if is_false_value(os.environ.get("UV_FROZEN") or "0"):  # Otherwise `uv run` takes the lock as it is too.
        advice = f"{lock} does not pass `uv lock --check`; run `uv lock`, or {_NO_VENV}"
        _run(["lock", "--check"], work_dir, advice)
    advice = f"the nodes' uv cannot install {' '.join([str(lock), *arguments])}"
    _run(["export", "--frozen", "--no-hashes", *arguments], work_dir, advice, is_for_nodes=True)


def resolve_requirements(file: Path, work_dir: Path) -> Resolution:
    """Choose the versions of a requirements file's packages for all platforms, and the Python that goes with them."""
    try:
        pythons = _run(["python", "pin"], work_dir, "").split()[:1]
    except UvError:
        found = _run(["python", "find", "--show-version"], work_dir, "uv finds no Python")
        version = ".".join(found.split(".")[:2])
        pythons = [version, f">={version}"]  # A node may be unable to download that version.
    options = ["--universal", "--no-header", "--no-annotate", "--no-strip-extras", "--no-generate-hashes"]
    # A lower bound with the patch number would exclude the nodes' interpreter.
    bound = [f"--python-version={match[0]}"] if (match := re.search(r"\d\.\d+", pythons[0])) else []
    advice = f"--requirements: uv cannot resolve {file}; correct it, or pin every package as NAME==VERSION"
    output = _run(["pip", "compile", *options, *bound, "--format=requirements.txt", str(file)], work_dir, advice)
    return Resolution(pins=_PIN.findall(output), pythons=pythons)


def _run(arguments: list[str], directory: Path, advice: str, *, is_for_nodes: bool = False) -> str:
    environment = {name: value for name, value in os.environ.items() if name not in _IGNORED_VARIABLES}
    if environment.get("UV_TORCH_BACKEND") == "auto":  # It would choose the build for this computer's GPU.
        del environment["UV_TORCH_BACKEND"]
    # FLURM's interpreter is the last choice before uv downloads one.
    environment |= {"PATH": f"{os.environ.get('PATH', os.defpath)}:{sys.base_prefix}/bin", "NO_COLOR": "1"}
    try:
        program = (None if is_for_nodes else shutil.which("uv")) or find_uv_bin()
        result = subprocess.run(
            [program, *arguments], cwd=directory, env=environment,
            stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
    except OSError as error:
        raise CommandError(f"cannot run uv: {error}; install it again, or {_NO_VENV}") from None
    except subprocess.TimeoutExpired:
        raise CommandError(f"`uv {shlex.join(arguments)}` did not finish within {TIMEOUT_S:.0f} seconds") from None
    if result.returncode:
        raise UvError(f"{advice}. uv says:\n{result.stderr.decode(errors='replace').strip()[-4000:]}")
    return result.stdout.decode(errors="replace")

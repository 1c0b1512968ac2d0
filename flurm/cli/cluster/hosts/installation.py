"""The check that only root can modify this installation, before a systemd unit or a command on the PATH runs it."""

import json
import os
import subprocess
import sys
from pathlib import Path

from flurm.otp.upgrade import UpgradeError
from flurm.upgrade import trust
from flurm.util.interpreter import interpreter_environment, needed_library_path

ADVICE = (
    "install FLURM as root with a system-wide Python, such as `python3.15 -m venv /opt/flurm && /opt/flurm/bin/pip "
    "install .` in its source directory, and run /opt/flurm/bin/flurm"
)
PROBE_TIMEOUT_S = 120.0
_PROBE = """import json, sys, flurm.client.connection, flurm.util.interpreter as interpreter
print(json.dumps([*sys.path, flurm.__path__[0] + "/..", *interpreter.loaded_libraries()]))"""


def unit_environment() -> dict[str, str]:
    """Return the search paths that a unit's Python gets from this process, without those that users can write."""
    kept = {
        name: [entry for entry in value.split(":") if entry.startswith("/") and _is_safe_or_needed(name, entry)]
        for name, value in interpreter_environment().items()
    }
    return {name: ":".join(entries) for name, entries in kept.items() if entries}


def find_problem() -> str | None:
    """Return why root must not run this installation from a unit or through the PATH, or None if it may."""
    environment = unit_environment()
    # Ask a new interpreter, because this one also searches the directory of its script and PYTHONPATH.
    probe = subprocess.run(
        [sys.executable, "-P", "-c", _PROBE],
        env=environment, cwd="/", capture_output=True, text=True, timeout=PROBE_TIMEOUT_S, check=False,
    )  # fmt: skip
    if probe.returncode:
        reason = (probe.stderr.strip().splitlines() or ["it printed no error message"])[-1]
        return f"{sys.executable} cannot import FLURM without the variables of this shell: {reason}"
    search_paths = [entry for value in environment.values() for entry in value.split(":")]
    settings = [f"{sys.prefix}/pyvenv.cfg", str(Path(sys.executable).with_name("pyvenv.cfg"))]
    return _find_writable([sys.executable, *settings, *search_paths, *json.loads(probe.stdout.splitlines()[-1])])


def find_private_directory() -> Path | None:
    """Return a directory that keeps ordinary users from running this installation, or None."""
    files = Path(sys.executable), Path(sys.executable).resolve(), Path(os.__file__), Path(__file__).resolve()
    return next((path for file in files for path in reversed(file.parents) if not path.stat().st_mode & 0o011), None)


def _is_safe_or_needed(variable: str, entry: str) -> bool:
    return variable != "LD_LIBRARY_PATH" or entry in needed_library_path() or _find_writable([entry]) is None


def _find_writable(paths: list[str]) -> str | None:
    try:
        trust.check_code(map(Path, paths), {0, os.geteuid()})
    except UpgradeError as error:
        return str(error)
    return None

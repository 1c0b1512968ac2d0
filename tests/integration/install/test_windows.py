"""FLURM's programs in a Python that claims to run on Windows and lacks the POSIX modules. Never run on real Windows."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
ENTRY_POINTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
PRETEND_WINDOWS = """
import os, sys
sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "pty", "resource", "termios", "tty"]))
del os.fork, os.getuid, os.geteuid
"""


@pytest.mark.parametrize("program", ENTRY_POINTS)
def test_program_says_in_one_line_to_use_wsl(program: str) -> None:
    module, function = ENTRY_POINTS[program].split(":")
    script = f"{PRETEND_WINDOWS}from {module} import {function}\nsys.exit({function}())"
    result = subprocess.run([sys.executable, "-c", script, "--help"], capture_output=True, text=True, check=False)
    (line,) = result.stderr.splitlines()
    assert (result.returncode, result.stdout) == (1, "")
    assert line.startswith("flurm: FLURM does not run on Windows itself. Run `wsl --install`")

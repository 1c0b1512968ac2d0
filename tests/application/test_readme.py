"""README's way to install FLURM, typed as it stands there, by the Python that a machine comes with."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.application.controllers import write_config
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[2]
DEBIANS = "/usr/bin/python3"


def commands() -> str:
    """What stands under "Install", but for the package of Debian's that it takes."""
    section = (ROOT / "README.md").read_text().partition("\n## Install\n")[2]
    (block,) = re.findall(r"```sh\n(sudo .*?)```", section, re.S)
    first, _, rest = block.partition("\n")
    assert first == "sudo apt-get install -y python3-venv"
    return rest


def python() -> str:
    """Debian's, which takes no `pip install`, where it is new enough and can make environments; else the tests' own."""
    wanted = "import ensurepip, sys; sys.exit(sys.version_info < (3, 11))"
    can = (
        Path(DEBIANS).exists()
        and subprocess.run([DEBIANS, "-c", wanted], capture_output=True, check=False).returncode == 0
    )
    return DEBIANS if can else sys.executable


@pytest.mark.timeout(300)
@thorough_only
def test_what_readme_says_installs_flurm_and_runs_a_job(tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "python3").symlink_to(python())
    checkout = tmp_path / "checkout"
    shutil.copytree(
        ROOT, checkout, ignore=shutil.ignore_patterns(".*_cache", ".venv", ".git", ".demo", "__pycache__", "tests")
    )
    typed = "set -e\n" + commands().replace("~/flurm", str(tmp_path / "flurm"))
    environment = os.environ | {
        "PATH": f"{tmp_path}/bin:/usr/bin:/bin",
        "FLURM_CONF": str(write_config(tmp_path, embedded_node=True)),
    }
    done = subprocess.run(
        ["sh", "-c", typed], cwd=checkout, env=environment, capture_output=True, text=True, timeout=280, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "Submitted batch job 1\n" in done.stdout
    assert "flurm_sup" in done.stdout
    assert done.stdout.endswith("stopped\n")

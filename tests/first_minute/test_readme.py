"""README's first screen, typed as it stands there by an ordinary user on a bare Debian; `make demo`; `uv tool`."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.application.controllers import write_config
from tests.first_minute import roots
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[2]
SCREEN = 30
pytestmark = pytest.mark.timeout(1500)


def first_screen() -> list[str]:
    """The lines of the first block of commands."""
    top = "\n".join((ROOT / "README.md").read_text().splitlines()[:SCREEN])
    return re.findall(r"```sh\n(.*?)```", top, re.S)[0].splitlines()


@pytest.fixture
def checkout(tmp_path):
    left_out = shutil.ignore_patterns(".*_cache", ".hypothesis", ".venv", ".git", ".demo", "__pycache__", "tests")
    return shutil.copytree(ROOT, tmp_path / "checkout", ignore=left_out)


def typed(line: str, folder: Path, **variables: object) -> str:
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    done = subprocess.run(["sh", "-ec", line], cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@thorough_only
@pytest.mark.skipif(roots.why_not() is not None, reason=str(roots.why_not()))
@pytest.mark.parametrize("suite", ["bookworm", "trixie"])
def test_the_first_screen_ends_with_a_jobs_output_and_the_page(suite, checkout, tmp_path):
    lines = first_screen()
    count = 1 + next(number for number, line in enumerate(lines) if line.startswith("pipx install"))
    (page,) = re.findall(r"http://localhost\S+", "\n".join(lines))
    fetch = f"python3 -c 'import urllib.request as web; print(web.urlopen(\"{page}\").read().decode())'"
    machine = roots.Machine(suite, tmp_path / "machine", checkout)
    machine.types(lines[:count])
    then = [fetch, "flurm doctor", "flurm man-pages", "cd /; ! python3 -c 'import flurm' || exit 1", "flurm stop"]
    printed = machine.types([*lines[count:], *then], offline=True)  # the usual ports may be taken on this machine
    assert f"page: {page}\n" in printed
    assert re.search(r"^Hello FLURM\n<!doctype html>", printed, re.I | re.M)
    assert "All is well." in printed
    assert printed.endswith("/.local/share/man/man1\nstopped\n")
    shutil.rmtree(tmp_path / "machine")


@thorough_only
def test_the_demonstration_tells_how_far_it_is_and_installs_no_tools_of_developers(checkout):
    printed = typed("make demo", checkout, PYTHON=os.path.realpath(sys.executable), MAKEFLAGS="", VENV=".venv")
    assert re.search(r"\[1/2\].*\[2/2\].* cryptography\n.*\$ flurm start\n.*\nHello FLURM\n.*stopped\n", printed, re.S)
    programs = {each.name for each in (checkout / ".venv/bin").iterdir()}
    assert "flurm" in programs
    assert not programs & {"pytest", "mypy", "ruff", "hypothesis"}


@thorough_only
def test_uv_installs_it_too(checkout, tmp_path):
    (line,) = set(re.findall(r"`(uv tool install .*?)`", (ROOT / "docs/install.md").read_text()))
    typed(f"{sys.executable} -m pip install -q --target {tmp_path}/uv uv", tmp_path)
    printed = typed(
        f"{line}; cd {tmp_path}; flurm start; trap 'flurm stop' EXIT; flurm run echo Hello FLURM",
        checkout,
        PATH=f"{tmp_path}/bin:{tmp_path}/uv/bin:/usr/bin:/bin",
        UV_PYTHON=os.path.realpath(sys.executable),
        UV_TOOL_DIR=tmp_path / "tools",
        UV_TOOL_BIN_DIR=tmp_path / "bin",
        UV_CACHE_DIR=tmp_path / "cache",
        FLURM_CONF=write_config(tmp_path, embedded_node=True),
    )
    assert printed.endswith("Hello FLURM\nstopped\n")

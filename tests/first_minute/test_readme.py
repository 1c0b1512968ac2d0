"""README's first screen, typed as it stands there by an ordinary user on bare systems; `make demo`; `uv tool`."""

from __future__ import annotations

import contextlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.application.controllers import write_config
from tests.conda import needs_micromamba
from tests.first_minute import roots
from tests.thorough import thorough_only
from tests.web.browser import PATIENCE_MS, chromium

ROOT = Path(__file__).parents[2]
SCREEN = 30
BESIDE = """#!/bin/sh
for word; do case $word in --user-data-dir=*) export HOME=${{word#*=}}; chown {uid} "$HOME" ;; esac; done
exec nsenter --net={network} --setuid {uid} --setgid {uid} {chromium} "$@"
"""
pytestmark = pytest.mark.timeout(1500)
needs_roots = pytest.mark.skipif(roots.why_not() is not None, reason=str(roots.why_not()))


def first_screen() -> tuple[list[str], list[str]]:
    """The lines of the first block of commands: those that install, and the others."""
    top = "\n".join((ROOT / "README.md").read_text().splitlines()[:SCREEN])
    lines = re.findall(r"```sh\n(.*?)```", top, re.S)[0].splitlines()
    count = 1 + next(number for number, line in enumerate(lines) if line.startswith("pipx install"))
    return lines[:count], lines[count:]


@pytest.fixture
def checkout(tmp_path):
    left_out = shutil.ignore_patterns(
        ".*_cache", ".hypothesis", ".venv", ".git", ".demo", "__pycache__", "*.so", "_starter", "tests"
    )
    return shutil.copytree(ROOT, tmp_path / "checkout", ignore=left_out)


def typed(line: str, folder: Path, **variables: object) -> str:
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    done = subprocess.run(["sh", "-ec", line], cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def place(tmp_path):
    """For a system, which is large."""
    yield tmp_path / "system"
    shutil.rmtree(tmp_path / "system", ignore_errors=True)


@contextlib.contextmanager
def browser_beside(shell: roots.Shell) -> Iterator:
    """This machine's Chromium, as the shell's user and on its network."""
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        if real := shutil.which("chromium"):
            Path(folder, "chromium").write_text(BESIDE.format(network=shell.network, uid=roots.UID, chromium=real))
            Path(folder, "chromium").chmod(0o755)
            patch.setenv("PATH", folder, prepend=os.pathsep)
        with chromium() as browser:
            yield browser


def follow_the_readme(machine: roots.Machine, installing: list[str], then: list[str]) -> str:
    """Gives what `flurm status` says at the end."""
    (address,) = re.findall(r"http://localhost\S+", "\n".join(then))
    with machine.shell() as shell:
        shell.types(*installing)
    with machine.shell(offline=True) as shell:  # the usual ports may be taken on this machine
        printed = shell.types(*then)
        assert f"web UI: {address}\n" in printed
        assert printed.endswith("\nHello FLURM\n")
        with browser_beside(shell) as browser:
            page = browser.new_page()
            page.set_default_timeout(PATIENCE_MS)
            page.goto(address)
            page.get_by_role("link", name="Recently ended").click()
            page.get_by_role("link", name="1", exact=True).click()
            expect(page.locator("#state")).to_have_text("completed")
            page.get_by_role("link", name="Log in").first.click()
            page.get_by_role("button", name=f"Continue as {roots.USER}").click()
            expect(page.locator("#tail")).to_have_text("Hello FLURM")
        assert "No problems found." in shell.types("flurm doctor")
        assert shell.types("flurm man-pages").endswith("/.local/share/man/man1\n")
        status = shell.types("flurm status")
        assert shell.types("cd /; ! python3 -c 'import flurm' 2> /dev/null || exit 1", "flurm stop") == "stopped\n"
    return status


@thorough_only
@needs_roots
@pytest.mark.parametrize("suite", ["bookworm", "trixie", "sid"])
def test_the_first_screen_ends_with_a_jobs_output_and_the_page(suite, checkout, place):
    machine = roots.Machine(roots.debian(suite), place, checkout)
    assert "\nnative core in use\n" in follow_the_readme(machine, *first_screen())


@thorough_only
@needs_roots
@needs_micromamba
@pytest.mark.skipif(platform.machine() != "x86_64", reason="that C library is fetched for x86_64")
def test_so_it_does_by_rockys_line_without_a_compiler_on_the_c_library_of_almalinux(checkout, place):
    (line,) = re.findall(
        r"^\| Rocky.*`(pipx install .*?)`", (ROOT / "docs/getting-started/install.md").read_text(), re.M
    )
    machine = roots.Machine(roots.like_almalinux(place / "bare"), place, checkout)
    assert "\nnative core not built" in follow_the_readme(machine, [line], first_screen()[1])


@thorough_only
def test_the_demonstration_tells_how_far_it_is_and_installs_no_tools_of_developers(checkout):
    printed = typed("make demo", checkout, PYTHON=os.path.realpath(sys.executable), MAKEFLAGS="", VENV=".venv")
    assert re.search(r"\[1/2\].*\[2/2\].* cryptography\n.*\$ flurm start\n.*\nHello FLURM\n.*stopped\n", printed, re.S)
    programs = {each.name for each in (checkout / ".venv/bin").iterdir()}
    assert "flurm" in programs
    assert not programs & {"pytest", "mypy", "ruff", "hypothesis"}


@thorough_only
def test_uv_installs_it_too(checkout, tmp_path):
    (line,) = set(re.findall(r"\| `(uv tool install .*?)`", (ROOT / "docs/getting-started/install.md").read_text()))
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

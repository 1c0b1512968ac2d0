"""The README quick start, run verbatim by an ordinary user on minimal systems; `make demo`; `uv tool`."""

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

from tests.support.conda import needs_micromamba
from tests.support.controller.in_process import write_config
from tests.support.install import root_filesystems
from tests.support.web.browser import TIMEOUT_MS, chromium
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[3]
FIRST_SCREEN_LINES = 30
CHROMIUM_WRAPPER = """#!/bin/sh
for word; do case $word in --user-data-dir=*) export HOME=${{word#*=}}; chown {uid} "$HOME" ;; esac; done
exec nsenter --net={network} --setuid {uid} --setgid {uid} {chromium} "$@"
"""
pytestmark = pytest.mark.timeout(1500)
needs_roots = pytest.mark.skipif(
    root_filesystems.rootfs_skip_reason() is not None, reason=str(root_filesystems.rootfs_skip_reason())
)


def quick_start_commands() -> tuple[list[str], list[str]]:
    """Return the README's block that installs FLURM as (installation lines, remaining lines)."""
    top = "\n".join((ROOT / "README.md").read_text().splitlines()[:FIRST_SCREEN_LINES])
    lines = re.findall(r"```sh\n(.*?)```", top, re.S)[-1].splitlines()
    count = 1 + next(number for number, line in enumerate(lines) if line.startswith("pipx install"))
    return lines[:count], lines[count:]


@pytest.fixture
def checkout(tmp_path):
    ignored = shutil.ignore_patterns(
        ".*_cache", ".hypothesis", ".venv", ".git", ".demo", "__pycache__", "*.so", "_starter", "_launcher", "tests"
    )
    return shutil.copytree(ROOT, tmp_path / "checkout", ignore=ignored)


def run_shell(line: str, directory: Path, **variables: object) -> str:
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    result = subprocess.run(
        ["sh", "-ec", line], cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture
def system_dir(tmp_path):
    """Yield a directory for a root file system, and delete it afterwards because it is large."""
    yield tmp_path / "system"
    shutil.rmtree(tmp_path / "system", ignore_errors=True)


@contextlib.contextmanager
def browser_for_shell(shell: root_filesystems.Shell) -> Iterator:
    """Run the host's Chromium as the shell's user and in its network namespace."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        if real := shutil.which("chromium"):
            Path(directory, "chromium").write_text(
                CHROMIUM_WRAPPER.format(network=shell.network, uid=root_filesystems.UID, chromium=real)
            )
            Path(directory, "chromium").chmod(0o755)
            patch.setenv("PATH", directory, prepend=os.pathsep)
        with chromium() as browser:
            yield browser


def run_quick_start(machine: root_filesystems.FreshMachine, install_lines: list[str], usage_lines: list[str]) -> str:
    """Run the quick start, check the web UI, and return the final output of `flurm status`."""
    (address,) = re.findall(r"http://localhost\S+", "\n".join(usage_lines))
    with machine.shell() as shell:
        shell.run(*install_lines)
    with machine.shell(offline=True) as shell:  # the default ports may be in use on this host
        output = shell.run(*usage_lines)
        assert f"web UI: {address}\n" in output
        assert output.endswith("\nHello FLURM\n")
        with browser_for_shell(shell) as browser:
            page = browser.new_page()
            page.set_default_timeout(TIMEOUT_MS)
            page.goto(address)
            page.get_by_role("link", name="Recently ended").click()
            page.get_by_role("link", name="1", exact=True).click()
            expect(page.locator("#state")).to_have_text("completed")
            page.get_by_role("link", name="Log in").first.click()
            page.get_by_role("button", name=f"Continue as {root_filesystems.USER}").click()
            expect(page.locator("#tail")).to_have_text("Hello FLURM")
        assert "No problems found." in shell.run("flurm doctor")
        assert shell.run("flurm man-pages").endswith("/.local/share/man/man1\n")
        status = shell.run("flurm status")
        assert shell.run("cd /; ! python3 -c 'import flurm' 2> /dev/null || exit 1", "flurm stop") == "stopped\n"
    return status


@thorough_only
@needs_roots
@needs_micromamba
@pytest.mark.parametrize("suite", ["bookworm", "sid"])
def test_quick_start_runs_job_and_serves_web_ui_on_debian(suite, checkout, system_dir):
    """These are the oldest and the newest Debian. The container tests build and run FLURM on the one in between."""
    machine = root_filesystems.FreshMachine(root_filesystems.debian_root(suite), system_dir, checkout)
    assert "\nnative core in use\n" in run_quick_start(machine, *quick_start_commands())


@thorough_only
@needs_roots
@needs_micromamba
def test_quick_start_works_with_the_line_for_a_machine_without_python(checkout, system_dir):
    """This root has the Python all the same, so uv finds it and downloads none."""
    (line,) = re.findall(r"replace the second line with `(.*?)`", (ROOT / "README.md").read_text())
    (prerequisites, _), usage_lines = quick_start_commands()
    machine = root_filesystems.FreshMachine(root_filesystems.debian_root("bookworm"), system_dir, checkout)
    trust_mirror = "export SSL_CERT_FILE=$PIP_CERT"
    assert "\nnative core in use\n" in run_quick_start(machine, [prerequisites, trust_mirror, line], usage_lines)


@thorough_only
@needs_roots
@needs_micromamba
@pytest.mark.skipif(platform.machine() != "x86_64", reason="the downloaded C library needs x86_64")
def test_quick_start_works_on_almalinux_libc_without_compiler(checkout, system_dir):
    page = (ROOT / "docs/getting-started/install.md").read_text()
    build, line = re.findall(r"(?m)^(.* -m pip wheel .*?) +#.*\n(pipx install .*)", page)[0]
    run_shell(build, checkout, PATH=f"{Path(sys.executable).parent}:{os.defpath}")
    machine = root_filesystems.FreshMachine(
        root_filesystems.build_almalinux_like_root(system_dir / "bare"), system_dir, checkout
    )
    assert "\nnative core not built" in run_quick_start(machine, [line], quick_start_commands()[1])


@thorough_only
def test_make_demo_shows_progress_and_installs_no_dev_tools(checkout):
    output = run_shell("make demo", checkout, PYTHON=os.path.realpath(sys.executable), MAKEFLAGS="", VENV=".venv")
    assert re.search(r"\[1/2\].*\[2/2\].* cryptography\n.*\$ flurm start\n.*\nHello FLURM\n.*stopped\n", output, re.S)
    programs = {path.name for path in (checkout / ".venv/bin").iterdir()}
    assert "flurm" in programs
    assert not programs & {"pytest", "mypy", "ruff", "hypothesis"}


@thorough_only
def test_uv_tool_install_works(checkout, tmp_path):
    (line,) = set(re.findall(r"`(uv tool install .*?)`", (ROOT / "docs/getting-started/install.md").read_text()))
    run_shell(f"{sys.executable} -m pip install -q --target {tmp_path}/uv uv", tmp_path)
    output = run_shell(
        f"{line}; cd {tmp_path}; flurm start; trap 'flurm stop' EXIT; flurm run echo Hello FLURM",
        checkout,
        PATH=f"{tmp_path}/bin:{tmp_path}/uv/bin:/usr/bin:/bin",
        UV_PYTHON=os.path.realpath(sys.executable),
        UV_TOOL_DIR=tmp_path / "tools",
        UV_TOOL_BIN_DIR=tmp_path / "bin",
        UV_CACHE_DIR=tmp_path / "cache",
        FLURM_CONF=write_config(tmp_path, embedded_node=True),
    )
    assert output.endswith("Hello FLURM\nstopped\n")

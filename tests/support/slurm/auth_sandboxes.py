"""Sandboxes with a slurm.key or without munged, and helpers that read command and job output."""

import shutil
import time

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CommandResult, Sandbox

JOB_TIMEOUT_S = 20.0


def sandbox_without_munge(release: str) -> Sandbox:
    if reason := skip_reason(release):
        pytest.skip(reason)
    return Sandbox(chroots.ensure() if release != "22.05" else None, munged=False)


def checked_stdout(result: CommandResult) -> str:
    assert result.exit == 0, result.stderr
    return result.stdout


def wait_for_output(sandbox: Sandbox, path: str) -> str:
    deadline = time.monotonic() + JOB_TIMEOUT_S
    while not (text := sandbox.read(path)) and time.monotonic() < deadline:
        time.sleep(0.05)
    return text


def sandbox_for(release: str) -> Sandbox:
    """Create a sandbox with a slurm.key for `release`, or skip the test if a prerequisite is missing."""
    if reason := skip_reason(release) or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    box = Sandbox(None if release == "22.05" else chroots.BY_RELEASE[release].ensure())
    box.write("/etc/slurm/slurm.key", "k" * 64, mode=0o600)
    return box

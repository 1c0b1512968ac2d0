"""Helpers that `compat/slurm/test_builtin_munge_socket.py` shares with other test modules."""

from __future__ import annotations

import time

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.sandbox import CommandResult, Sandbox
from tests.support.slurm.scenario_checks import skip_reason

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

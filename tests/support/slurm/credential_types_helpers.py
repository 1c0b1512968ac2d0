"""Helpers that `compat/slurm/test_credential_types.py` shares with other test modules."""

from __future__ import annotations

import shutil

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.sandbox import Sandbox
from tests.support.slurm.scenario_checks import skip_reason


def sandbox_for(release: str) -> Sandbox:
    """Create a sandbox with a slurm.key for `release`, or skip the test if a prerequisite is missing."""
    if reason := skip_reason(release) or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    box = Sandbox(None if release == "22.05" else chroots.BY_RELEASE[release].ensure())
    box.write("/etc/slurm/slurm.key", "k" * 64, mode=0o600)
    return box

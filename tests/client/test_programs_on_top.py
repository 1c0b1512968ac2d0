"""What programs that call FLURM's own commands count on."""

from __future__ import annotations

import os
import sys
from types import SimpleNamespace

import pytest

from flurm.cli import main as cli


@pytest.mark.parametrize(
    ("command", "status", "with_plugins", "at_once"),
    [("sbatch", 0, False, True), ("sbatch", 1, False, False), ("sbatch", 0, True, False), ("srun", 0, False, False)],
)
def test_sbatch_has_ended_before_its_job_begins(monkeypatch, command, status, with_plugins, at_once):
    ends: list[int] = []
    monkeypatch.setattr(os, "_exit", ends.append)
    monkeypatch.setattr(sys, "argv", ["flurm", command])
    monkeypatch.setattr(cli, "_dispatch", lambda _: status)
    for of_the_process in ("speak_utf8", "spare_the_collector"):
        monkeypatch.setattr(cli, of_the_process, lambda: None)
    monkeypatch.setitem(sys.modules, "flurm.client.spank", SimpleNamespace())
    if not with_plugins:
        del sys.modules["flurm.client.spank"]
    assert cli.main([command]) == status and not ends
    assert cli.main() == status
    assert ends == ([0] if at_once else [])

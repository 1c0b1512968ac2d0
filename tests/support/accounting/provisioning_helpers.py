"""Helpers that `unit/accounting/test_provisioning.py` shares with other test modules."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import command
from flurm.config.records import Config
from protocol.versions import NEWEST


@pytest.fixture
def sacctmgr(harness, monkeypatch, capsys):
    """Return a function that runs FLURM's sacctmgr in-process, with ann in `lab` and ben in `shop`."""

    def run_sacctmgr(line, by=0):
        """Run a command line as the UID `by`, and return (exit code, output lines)."""
        client = AccountingClient(SimpleNamespace(ask=harness.client(by, full_reply=True), version=NEWEST), "cluster")
        monkeypatch.setattr(command, "open_accounting", lambda *_: nullcontext(client))
        status = command.run(["-inP", *shlex.split(line)], lambda: SimpleNamespace(config=Config()))
        return status, capsys.readouterr().out.splitlines()

    harness.add("lab", "ann")
    harness.add("shop", "ben")
    return run_sacctmgr

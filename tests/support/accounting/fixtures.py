"""Fixtures for the accounting tests."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import command
from flurm.config.records import Config
from protocol.dbd_constants import PersistFlag
from protocol.versions import NEWEST
from tests.support.accounting.harness import AccountingHarness
from tests.support.accounting.sandbox import accounting_skip_reason


@pytest.fixture(autouse=True, scope="module")
def _require_slurm(request):
    """Skip modules marked `slurm` if Slurm or the database servers are unavailable."""
    if request.node.get_closest_marker("slurm") and (reason := accounting_skip_reason("22.05")):
        pytest.skip(reason)


@pytest.fixture
def harness(tmp_path):
    """Yield an in-process cluster with an accounting store."""
    instance = AccountingHarness(tmp_path)
    yield instance
    instance.close()


@pytest.fixture
def sacctmgr(harness, monkeypatch, capsys):
    """Return a function that runs FLURM's sacctmgr in-process, with ann in `lab` and ben in `shop`."""

    def run_sacctmgr(line, by=0):
        """Run a command line as the UID `by`, and return (exit code, output lines)."""
        flags = PersistFlag.P_USER_CASE if harness.config.preserve_case_user else 0
        client = AccountingClient(
            SimpleNamespace(flags=flags, ask=harness.client(by, full_reply=True), version=NEWEST), "cluster"
        )
        monkeypatch.setattr(command, "open_accounting", lambda *_: nullcontext(client))
        status = command.run(["-inP", *shlex.split(line)], lambda: SimpleNamespace(config=Config()))
        return status, capsys.readouterr().out.splitlines()

    harness.add("lab", "ann")
    harness.add("shop", "ben")
    return run_sacctmgr

"""Fixtures: a shared running controller, and the `flurm` command run in this process."""

from typing import NamedTuple

import pytest

from flurm.cli.main import main
from tests.support.controller.in_process import write_config
from tests.support.install.controller_process import controller_process

NODES = '[[flurm.nodes]]\nname = "n[1-2]"\naddress = "127.0.0.1"\n'


class CommandResult(NamedTuple):
    status: int
    out: str
    err: str


@pytest.fixture(scope="package")
def controller_config(tmp_path_factory):
    """Yield the flurm.toml of a running controller whose nodes have no daemon."""
    with controller_process(tmp_path_factory.mktemp("served"), NODES) as path:
        yield path


@pytest.fixture
def flurm(tmp_path, monkeypatch, capfd):
    """Return a function that runs `flurm` in a temporary directory, configured for a stopped controller."""
    monkeypatch.chdir(tmp_path)
    config_path = str(write_config(tmp_path, embedded_node=True))

    def run(*args: object) -> CommandResult:
        monkeypatch.setenv("FLURM_CONF", config_path)  # reset every time, because --config overwrites it
        capfd.readouterr()
        status = main([str(arg) for arg in args])
        return CommandResult(status, *capfd.readouterr())

    return run

"""A controller for the tests here, and `flurm` typed in this process."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from flurm.cli.main import main
from tests.application.controllers import write_config
from tests.first_minute.controllers import serving

NODES = '[[flurm.nodes]]\nname = "n[1-2]"\naddress = "127.0.0.1"\n'


class Done(NamedTuple):
    status: int
    out: str
    err: str


@pytest.fixture(scope="package")
def served(tmp_path_factory):
    """The flurm.toml of a controller that serves, and whose nodes have no daemon."""
    with serving(tmp_path_factory.mktemp("served"), NODES) as path:
        yield path


@pytest.fixture
def flurm(tmp_path, monkeypatch, capfd):
    """Types a command in a folder of its own, with a configuration there for which no controller runs."""
    monkeypatch.chdir(tmp_path)
    own = str(write_config(tmp_path, embedded_node=True))

    def typed(*words: object) -> Done:
        monkeypatch.setenv("FLURM_CONF", own)  # --config sets it
        capfd.readouterr()
        status = main([str(each) for each in words])
        return Done(status, *capfd.readouterr())

    return typed

"""What `flurm status` and `flurm versions` say is so at the moment."""

from __future__ import annotations

import urllib.request

import pytest

from flurm import __version__
from flurm.cli.main import main
from flurm.console import releases
from flurm.otp.upgrade import Generation
from tests.application.controllers import running


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    with running(tmp_path_factory.mktemp("status")) as application:
        yield application


@pytest.fixture
def flurm(controller, capsys, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", controller.config.source)

    def run(*words):
        main(list(words))
        return capsys.readouterr().out

    return run


@pytest.fixture
def upgraded_twice(controller, monkeypatch, tmp_path):
    generations = [Generation("9.0", tmp_path, 2), Generation("8.0", tmp_path, 1)]
    monkeypatch.setattr(controller.system.env.upgrader, "generations", generations)


def test_the_status_has_what_has_happened_since_the_last_look_of_the_health_checker(controller, flurm):
    controller.system.env.published.health = {"status": "healthy", "nodes": {"up": 0, "down": 1, "total": 1}}
    assert " 0 down, " in flurm("status")


def test_the_version_is_that_of_the_release_that_runs(controller, flurm, upgraded_twice):
    assert ", version 9.0\n" in flurm("status")
    assert "9.0" in flurm("eval", "version()") and "9.0" in flurm("eval", "status()")
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://127.0.0.1:{controller.config.http_port}/metrics") as answer:
        assert b'flurm_build_info{version="9.0"}' in answer.read()


def test_what_a_restart_would_run_is_told_after_any_number_of_upgrades(controller, upgraded_twice, monkeypatch):
    monkeypatch.setattr(releases, "__version__", "9.0", raising=False)  # as an upgrade rebinds it
    rows = releases.Releases(controller.system).versions()
    assert [row["version"] for row in rows if "a restart" in row["from"]] == [__version__]


def test_a_restart_runs_what_has_been_installed_since_the_start(controller, tmp_path, monkeypatch):
    (tmp_path / "__init__.py").write_text('__version__ = "7.1"\n')
    monkeypatch.setattr(releases, "_INSTALLED", tmp_path / "__init__.py", raising=False)
    rows = releases.Releases(controller.system).versions()
    assert [(row["version"], row["state"]) for row in rows if "a restart" in row["from"]] == [("7.1", "installed")]
    (tmp_path / "__init__.py").unlink()
    assert not any("a restart" in row["from"] for row in releases.Releases(controller.system).versions())

"""`flurm status` and `flurm versions` report current information."""

import json
import urllib.request

import pytest
from structlog.testing import capture_logs

from flurm import __version__
from flurm.cli.cluster import status
from flurm.cli.main import main
from flurm.console import releases
from flurm.otp.upgrade import Generation
from protocol.constants import MessageType, NodeStateFlag
from protocol.messages import NodeUpdate
from tests.support.controller.command_line import invoke_flurm
from tests.support.controller.in_process import client_of, http_get, running_controller
from tests.support.ports import free_ports


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    with running_controller(tmp_path_factory.mktemp("status")) as application:
        yield application


@pytest.fixture
def flurm(controller, capsys, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", controller.config.source)

    def run(*args):
        main(list(args))
        return capsys.readouterr().out

    return run


@pytest.fixture
def upgraded_twice(controller, monkeypatch, tmp_path):
    generations = [Generation("9.0", tmp_path, 2), Generation("8.0", tmp_path, 1)]
    monkeypatch.setattr(controller.system.env.upgrader, "generations", generations)


def test_status_does_not_use_stale_health_check(controller, flurm):
    controller.system.env.published.health = {"status": "healthy", "nodes": {"up": 0, "down": 1, "total": 1}}
    assert " 0 down, " in flurm("status")


def test_reported_version_is_that_of_running_release(controller, flurm, upgraded_twice):
    assert ", version 9.0\n" in flurm("status")
    assert "9.0" in flurm("eval", "version()") and "9.0" in flurm("eval", "status()")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{controller.config.http_port}/metrics") as response:
        assert b'flurm_build_info{version="9.0"}' in response.read()


def test_versions_shows_installed_release_after_several_upgrades(controller, upgraded_twice, monkeypatch):
    monkeypatch.setattr(releases, "__version__", "9.0", raising=False)  # as an upgrade rebinds it
    rows = releases.Releases(controller.system).versions()
    assert [row["version"] for row in rows if "a restart" in row["from"]] == [__version__]


def test_versions_shows_release_installed_since_startup(controller, tmp_path, monkeypatch):
    (tmp_path / "flurm").mkdir()
    (tmp_path / "flurm/__init__.py").write_text('__version__ = "7.1"\n')
    monkeypatch.setattr(controller.system.env.releases.catalog, "installed", tmp_path)
    rows = releases.Releases(controller.system).versions()
    assert [(row["version"], row["state"]) for row in rows if "a restart" in row["from"]] == [("7.1", "installed")]
    (tmp_path / "flurm/__init__.py").unlink()
    assert not any("a restart" in row["from"] for row in releases.Releases(controller.system).versions())


def test_drain_is_shown_and_logged_once_across_restarts(tmp_path):
    request = NodeUpdate(node_names="n1", node_state=int(NodeStateFlag.DRAIN), reason="Kill task failed")
    conf = tmp_path / "slurm.conf"
    conf.write_text(
        f"ClusterName=test\nSlurmctldHost=localhost\nNodeName=n1 NodeAddr=127.0.0.1 Port={free_ports(1)[0]}\n"
    )
    with capture_logs() as logs:
        for is_first_start in (True, False):
            with running_controller(tmp_path, slurm_conf=str(conf), controller_name="localhost") as application:
                if is_first_start:
                    client_of(application).request(MessageType.REQUEST_UPDATE_NODE, request)
                result = invoke_flurm("status", application.config.source)
                report = json.loads(invoke_flurm("status --json", application.config.source).output)
                public = http_get(application, "/api/status")[1] + http_get(application, "/health")[1]
            assert "drained     node n1: Kill task failed\n" in result.output and "healthy" not in result.output
            assert (result.exit_code, report["status"], report["unavailable_nodes"]["drained"]) == (0, "healthy", 1)
            assert "Kill task failed" not in public
    drains = [(line["node"], line["reason"]) for line in logs if line["event"] == "node drained"]
    assert drains == [("n1", "Kill task failed")]


@pytest.mark.parametrize(
    "problem",
    [
        {},
        {"closed": "move"},
        {"failing": {"nodes": "n1: slow"}},
        {"awaits_restart": ["raft_port"]},
        {"certificate_until_s": 1},
        {"page": "127.0.0.1:1", "page_failure": "Address already in use"},
    ],
)
def test_status_says_healthy_only_without_warnings(controller, flurm, monkeypatch, problem):
    report = json.loads(flurm("status", "--json")) | {"unavailable_nodes": {}} | problem
    monkeypatch.setattr(status, "control_request", lambda *_: report)
    assert ("healthy" in flurm("status")) == (not problem)

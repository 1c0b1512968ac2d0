"""Alert rules and dashboards are well formed and use metrics that the controller exports.

test_compose.py runs the queries against a real Prometheus.
"""

import configparser
import copy
import enum
import importlib
import re
import shutil
import subprocess
import typing
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from grafana_foundation_sdk.models import dashboard, prometheus
from msgspec.structs import replace

from flurm.bridge.context import Context
from flurm.core.records.enums import NodeState
from flurm.storage.writer import WriterStats
from flurm.web import metrics
from flurm.web.viewer import Viewer
from protocol.versions import NEWEST
from tests.support.controller.in_process import http_get, running_controller
from tests.support.controller.private_data import PRIVATE, controller  # noqa: F401
from tests.support.core.world import World
from tests.support.deploy.dashboards import DASHBOARDS, dashboard_queries
from tests.support.deploy.images import DEPLOY, PROJECT
from tests.support.faults.daemons import RpcClient
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

RULES = yaml.safe_load((DEPLOY / "prometheus" / "alerts.yml").read_text())["groups"][0]["rules"]
needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="no promtool: `make slurm` installs it")


def promtool(*args: object) -> None:
    result = subprocess.run(["promtool", *map(str, args)], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@needs_promtool
def test_promtool_accepts_config_and_every_alert_is_tested():
    cases = Path(__file__).parents[2] / "support/deploy/alerts_test.yml"
    promtool("check", "config", DEPLOY / "prometheus" / "prometheus.yml")
    promtool("test", "rules", cases)
    page = (PROJECT / "docs/administration/monitoring.md").read_text()
    assert {rule["alert"] for rule in RULES} == set(re.findall(r'alertname="(\w+)"}\', value: 1', cases.read_text()))
    assert {rule["alert"] for rule in RULES} == set(re.findall(r"`(Flurm[A-Z]\w+)`", page))


def test_rules_dashboards_and_docs_use_only_existing_metrics(tmp_path):
    with running_controller(tmp_path) as application:
        text = wait_until(
            lambda: "flurm_scheduler_cycle_ms_count" in (text := http_get(application, "/metrics")[1]) and text, 100
        )
    page = (PROJECT / "docs/administration/monitoring.md").read_text()
    referenced = " ".join([*(rule["expr"] for rule in RULES), *dashboard_queries(*DASHBOARDS).values(), page])
    optional_metrics = {"flurm_certificate_expiry_seconds", "flurm_spans_exported_total", "flurm_spans_dropped_total"}
    assert set(re.findall(r"\bflurm_\w+", referenced)) - set(re.findall(r"\bflurm_\w+", text)) == optional_metrics


@pytest.mark.parametrize(("controller", "visible"), [("", ["lobby"]), (PRIVATE, [])], indirect=["controller"])
def test_anonymous_metrics_cover_only_partitions_that_sinfo_lists(controller, visible):  # noqa: F811
    text = http_get(controller, "/metrics")[1]
    assert re.findall(r'flurm_partition_jobs{partition="(\w+)",state="PENDING"} 1.0', text) == visible
    assert not re.search("cellar|vault", text)
    assert ("flurm_usable_cpus" in text) == bool(visible)


def public_metrics(application) -> dict[str, float]:
    """Return the unlabelled metrics as an anonymous client sees them."""
    return {
        name: float(value) for name, value in re.findall(r"(?m)^(\w+) (\S+)$", http_get(application, "/metrics")[1])
    }


@thorough_only
@pytest.mark.parametrize("controller", ["", PRIVATE], indirect=True)
def test_metrics_report_when_nodes_are_hidden(controller):  # noqa: F811
    assert public_metrics(controller)["flurm_unseen_nodes"] == 1
    for_root = {
        metric.name: metric
        for metric in metrics.ControllerCollector(controller.system, Viewer(controller.system, 0)).collect()
    }
    assert for_root["flurm_unseen_nodes"].samples[0].value == 0


@thorough_only
@pytest.mark.parametrize("controller", [""], indirect=True)
def test_lagging_controller_flags_it_and_omits_job_and_node_metrics(controller, monkeypatch):  # noqa: F811
    cluster_metrics = {"flurm_jobs_pending", "flurm_jobs_running", "flurm_nodes_down", "flurm_usable_cpus"}
    monkeypatch.setattr(controller.system.env.published, "recent_until_s", 0)
    assert (values := public_metrics(controller))["flurm_consensus_is_behind"] == 0, "the leader is never behind"
    assert cluster_metrics <= values.keys()
    monkeypatch.setattr(controller.system.env.published, "is_active_leader", False)
    assert (values := public_metrics(controller))["flurm_consensus_is_behind"] == 1
    assert not cluster_metrics & values.keys()
    assert values["flurm_jobs_total"] == 2


@thorough_only
@pytest.mark.parametrize("controller", [""], indirect=True)
def test_removed_controller_is_behind_even_if_it_remembers_leader(controller, monkeypatch):  # noqa: F811
    published = controller.system.env.published
    monkeypatch.setattr(type(published), "has_vote", lambda *_: False)
    monkeypatch.setattr(published, "is_active_leader", False)
    assert (values := public_metrics(controller))["flurm_consensus_is_behind"] == 1
    assert "flurm_jobs_running" not in values


@thorough_only
def test_raft_log_and_scheduler_plugin_failures_are_exported(tmp_path, monkeypatch):
    with running_controller(tmp_path) as application:
        published = application.system.env.published
        wait_until(lambda: published.cycles)
        assert [public_metrics(application)[name] for name in ("flurm_failing", "flurm_storage_log_failing")] == [0, 0]
        monkeypatch.setattr(published, "written", WriterStats(failure="No space left on device"))
        monkeypatch.setattr(published, "cycles", replace(published.cycles, trouble="site fails"))
        assert [public_metrics(application)[name] for name in ("flurm_failing", "flurm_storage_log_failing")] == [1, 1]


@thorough_only
@pytest.mark.parametrize("controller", [""], indirect=True)
def test_jobs_total_counts_each_array_task(controller):  # noqa: F811
    address = "127.0.0.1", controller.config.slurmctld_port
    RpcClient(address, controller.system.env.authority.signer, NEWEST).submit("true", array_inx="1-30")
    assert public_metrics(controller)["flurm_jobs_total"] == 2 + 30


def test_resource_and_node_metrics_exclude_future_nodes():
    world = World(nodes=3, cpus=4)
    world.start(min_cpus=3)
    cluster = world.cluster.with_(nodes=world.cluster.nodes.set("n3", world.node("n3").with_(state=NodeState.FUTURE)))
    nodes = Viewer(None, 0).nodes(Context(cluster, NEWEST, 0, 0, 0))
    values = {
        metric.name: metric.samples[0].value
        for metric in (*metrics._node_metrics(nodes), *metrics._resource_metrics(nodes))
    }
    assert [values[f"flurm_{kind}_cpus"] for kind in ("usable", "allocated")] == [8, 3]
    assert [values[f"flurm_{kind}_memory_bytes"] >> 20 for kind in ("usable", "allocated")] == [2000, 300]
    assert [values[f"flurm_nodes_{kind}"] for kind in ("total", "idle", "allocated", "down")] == [2, 1, 1, 0]


def normalize_name(name: str) -> str:
    """Normalize a name so that a JSON key and the matching SDK attribute compare equal."""
    return name.removesuffix("_val").replace("_", "").lower()


def schema_errors(value: object, kind: object, path: str) -> Iterator[str]:
    """Yield the places where JSON does not match a type of Grafana's SDK, which is generated from its schema."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Union:
        yield from min(([*schema_errors(value, item, path)] for item in arguments if item is not type(None)), key=len)
    elif origin is list and isinstance(value, list):
        for number, item in enumerate(value):
            yield from schema_errors(item, arguments[0], f"{path}[{number}]")
    elif origin is typing.Literal or isinstance(kind, enum.EnumType):
        yield from [] if value in (arguments or [item.value for item in kind]) else [f"{path}: {value!r}"]
    elif hasattr(kind, "from_json") and isinstance(value, dict):
        fields = {normalize_name(name): item for name, item in typing.get_type_hints(kind).items()}
        known = kind.from_json(value).to_json()
        for key in sorted(known.keys() | value.keys()):
            if key not in known:
                yield f"{path}: unknown key {key}"
            elif key in value:
                yield from schema_errors(value[key], fields[normalize_name(key)], f"{path}.{key}")
            elif type(None) not in typing.get_args(fields[normalize_name(key)]):
                yield f"{path}: no {key}"
    elif not isinstance(value, (int, float) if kind is float else origin or kind):
        yield f"{path}: {value!r}"


def dashboard_errors(board: dict) -> list[str]:
    """Return a dashboard's schema errors. Panel options and queries are checked against their plugins' types."""
    board, errors = copy.deepcopy(board), []
    for panel in board["panels"]:
        plugin = importlib.import_module(f"grafana_foundation_sdk.models.{panel['type']}")
        errors += schema_errors(panel.pop("options"), plugin.Options, panel["title"])
        errors += schema_errors(panel.pop("targets"), list[prometheus.Dataquery], panel["title"])
        if custom := panel["fieldConfig"]["defaults"].pop("custom", None):
            errors += schema_errors(custom, plugin.FieldConfig, panel["title"])
        errors += schema_errors(panel, dashboard.Panel, panel["title"])
    return [*errors, *schema_errors(board | {"panels": []}, dashboard.Dashboard, board["title"])]


@pytest.mark.parametrize("name", DASHBOARDS)
def test_dashboard_matches_schema_and_panels_tile_the_grid(name):
    assert dashboard_errors(DASHBOARDS[name]) == []
    positions = [panel["gridPos"] for panel in DASHBOARDS[name]["panels"]]
    cells = [(pos["x"] + x, pos["y"] + y) for pos in positions for x in range(pos["w"]) for y in range(pos["h"])]
    assert len(set(cells)) == len(cells) == 24 * max(pos["y"] + pos["h"] for pos in positions)


def test_schema_violations_are_detected():
    board = copy.deepcopy(DASHBOARDS["cluster"])
    board["panels"][0]["options"]["textMode"] = "loud"
    board["panels"][0]["gridPos"] |= {"z": 1, "w": "8"}
    del board["annotations"]
    assert dashboard_errors(board) == [
        "Job Status.textMode: 'loud'",
        "Job Status.gridPos.w: '8'",
        "Job Status.gridPos: unknown key z",
        "FLURM Cluster: no annotations",
    ]


def test_cluster_dashboard_has_panels_of_original_design():
    panels = {panel["title"]: panel["type"] for panel in DASHBOARDS["cluster"]["panels"]}
    assert DASHBOARDS["cluster"]["title"] == "FLURM Cluster"
    assert [panels[title] for title in ("Job Status", "Node Status", "Scheduler Performance")] == [
        "stat",
        "piechart",
        "timeseries",
    ]


def test_grafana_config_paths_match_compose_mounts():
    service = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())["services"]["grafana"]
    mounts = {
        target: DEPLOY / "compose" / source
        for source, target, *_ in (volume.split(":") for volume in service["volumes"])
    }
    settings = configparser.ConfigParser()
    settings.read_string(mounts[service["environment"]["GF_PATHS_CONFIG"]].read_text())
    provider = yaml.safe_load(mounts["/etc/grafana/provisioning/dashboards/flurm.yaml"].read_text())["providers"][0]
    home = Path(settings["dashboards"]["default_home_dashboard_path"])
    assert (mounts[provider["options"]["path"]] / home.relative_to(provider["options"]["path"])).is_file()

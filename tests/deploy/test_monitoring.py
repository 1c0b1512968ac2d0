"""Rules and dashboards are well formed, and ask for what a controller tells. test_compose.py asks a Prometheus."""

from __future__ import annotations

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
from flurm.storage.writer import Counters
from flurm.web import metrics
from flurm.web.viewer import Viewer
from protocol.versions import NEWEST
from tests.application.controllers import running, until
from tests.application.test_controller import get
from tests.application.test_private import PRIVATE, controller  # noqa: F401
from tests.core.world import World
from tests.deploy.dashboards import DASHBOARDS, queries
from tests.deploy.images import DEPLOY, PROJECT
from tests.faults.daemons import Client
from tests.thorough import thorough_only

RULES = yaml.safe_load((DEPLOY / "prometheus" / "alerts.yml").read_text())["groups"][0]["rules"]
needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="no promtool: `make slurm` installs it")


def promtool(*words: object) -> None:
    done = subprocess.run(["promtool", *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@needs_promtool
def test_promtool_accepts_the_configuration_and_each_alert_fires_when_it_should():
    cases = Path(__file__).with_name("alerts_test.yml")
    promtool("check", "config", DEPLOY / "prometheus" / "prometheus.yml")
    promtool("test", "rules", cases)
    page = (PROJECT / "docs/administration/monitoring.md").read_text()
    assert {rule["alert"] for rule in RULES} == set(re.findall(r'alertname="(\w+)"}\', value: 1', cases.read_text()))
    assert {rule["alert"] for rule in RULES} == set(re.findall(r"`(Flurm[A-Z]\w+)`", page))


def test_rules_dashboards_and_documentation_name_metrics_that_a_controller_has(tmp_path):
    with running(tmp_path) as application:
        text = until(
            lambda: "flurm_scheduler_cycle_ms_count" in (text := get(application, "/metrics")[1]) and text, 100
        )
    page = (PROJECT / "docs/administration/monitoring.md").read_text()
    asked = " ".join([*(rule["expr"] for rule in RULES), *queries(*DASHBOARDS).values(), page])
    of_others = {"flurm_certificate_expiry_seconds", "flurm_spans_exported_total", "flurm_spans_dropped_total"}
    assert set(re.findall(r"\bflurm_\w+", asked)) - set(re.findall(r"\bflurm_\w+", text)) == of_others


@pytest.mark.parametrize(("controller", "shown"), [("", ["lobby"]), (PRIVATE, [])], indirect=["controller"])
def test_a_stranger_is_told_of_the_partitions_that_sinfo_lists_for_him(controller, shown):  # noqa: F811
    text = get(controller, "/metrics")[1]
    assert re.findall(r'flurm_partition_jobs{partition="(\w+)",state="PENDING"} 1.0', text) == shown
    assert not re.search("cellar|vault", text)
    assert ("flurm_usable_cpus" in text) == bool(shown)


def told(application) -> dict[str, float]:
    """The metrics without labels, as a stranger gets them."""
    return {name: float(value) for name, value in re.findall(r"(?m)^(\w+) (\S+)$", get(application, "/metrics")[1])}


@thorough_only
@pytest.mark.parametrize("controller", ["", PRIVATE], indirect=True)
def test_who_is_not_told_of_all_nodes_is_told_so(controller):  # noqa: F811
    assert told(controller)["flurm_unseen_nodes"] == 1
    for_root = {
        each.name: each for each in metrics.TreeCollector(controller.system, Viewer(controller.system, 0)).collect()
    }
    assert for_root["flurm_unseen_nodes"].samples[0].value == 0


@thorough_only
@pytest.mark.parametrize("controller", [""], indirect=True)
def test_a_controller_that_is_behind_says_so_and_tells_of_no_job_and_no_node(controller, monkeypatch):  # noqa: F811
    of_the_cluster = {"flurm_jobs_pending", "flurm_jobs_running", "flurm_nodes_down", "flurm_usable_cpus"}
    monkeypatch.setattr(controller.system.env.published, "recent_until_s", 0)
    assert (now := told(controller))["flurm_consensus_is_behind"] == 0, "the one in charge never is"
    assert of_the_cluster <= now.keys()
    monkeypatch.setattr(controller.system.env.published, "in_charge", False)
    assert (now := told(controller))["flurm_consensus_is_behind"] == 1
    assert not of_the_cluster & now.keys()
    assert now["flurm_jobs_total"] == 2


@thorough_only
@pytest.mark.parametrize("controller", [""], indirect=True)
def test_a_controller_that_was_removed_is_behind_though_it_remembers_a_leader(controller, monkeypatch):  # noqa: F811
    published = controller.system.env.published
    monkeypatch.setattr(type(published), "has_vote", lambda *_: False)
    monkeypatch.setattr(published, "in_charge", False)
    assert (now := told(controller))["flurm_consensus_is_behind"] == 1
    assert "flurm_jobs_running" not in now


@thorough_only
def test_a_log_and_a_scheduler_plugin_that_fail_are_told(tmp_path, monkeypatch):
    with running(tmp_path) as application:
        published = application.system.env.published
        until(lambda: published.cycles)
        assert [told(application)[name] for name in ("flurm_failing", "flurm_storage_log_failing")] == [0, 0]
        monkeypatch.setattr(published, "written", Counters(failure="No space left on device"))
        monkeypatch.setattr(published, "cycles", replace(published.cycles, trouble="site fails"))
        assert [told(application)[name] for name in ("flurm_failing", "flurm_storage_log_failing")] == [1, 1]


@thorough_only
@pytest.mark.parametrize("controller", [""], indirect=True)
def test_each_task_of_an_array_counts_as_submitted_as_it_does_when_it_ends(controller):  # noqa: F811
    address = "127.0.0.1", controller.config.slurmctld_port
    Client(address, controller.system.env.authority.signer, NEWEST).submit("true", array_inx="1-30")
    assert told(controller)["flurm_jobs_total"] == 2 + 30


def test_what_jobs_hold_is_told_of_the_nodes_that_are_up_and_nobody_misses_a_future_one():
    world = World(nodes=3, cpus=4)
    world.start(min_cpus=3)
    cluster = world.cluster.with_(nodes=world.cluster.nodes.set("n3", world.node("n3").with_(state=NodeState.FUTURE)))
    nodes = Viewer(None, 0).nodes(Context(cluster, NEWEST, 0, 0, 0))
    told = {each.name: each.samples[0].value for each in (*metrics._nodes(nodes), *metrics._resources(nodes))}
    assert [told[f"flurm_{what}_cpus"] for what in ("usable", "allocated")] == [8, 3]
    assert [told[f"flurm_{what}_memory_bytes"] >> 20 for what in ("usable", "allocated")] == [2000, 300]
    assert [told[f"flurm_nodes_{what}"] for what in ("total", "idle", "allocated", "down")] == [2, 1, 1, 0]


def plain(name: str) -> str:
    """The same for a key and for the SDK's attribute of it."""
    return name.removesuffix("_val").replace("_", "").lower()


def misfits(value: object, kind: object, at: str) -> Iterator[str]:
    """Where JSON is not of a type of Grafana's SDK, which is generated from its schema."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Union:
        yield from min(([*misfits(value, each, at)] for each in arguments if each is not type(None)), key=len)
    elif origin is list and isinstance(value, list):
        for number, each in enumerate(value):
            yield from misfits(each, arguments[0], f"{at}[{number}]")
    elif origin is typing.Literal or isinstance(kind, enum.EnumType):
        yield from [] if value in (arguments or [each.value for each in kind]) else [f"{at}: {value!r}"]
    elif hasattr(kind, "from_json") and isinstance(value, dict):
        fields = {plain(name): each for name, each in typing.get_type_hints(kind).items()}
        known = kind.from_json(value).to_json()
        for key in sorted(known.keys() | value.keys()):
            if key not in known:
                yield f"{at}: unknown key {key}"
            elif key in value:
                yield from misfits(value[key], fields[plain(key)], f"{at}.{key}")
            elif type(None) not in typing.get_args(fields[plain(key)]):
                yield f"{at}: no {key}"
    elif not isinstance(value, (int, float) if kind is float else origin or kind):
        yield f"{at}: {value!r}"


def misfits_of(board: dict) -> list[str]:
    """What a panel's plugin and the data source define is held against their own types."""
    board, found = copy.deepcopy(board), []
    for panel in board["panels"]:
        plugin = importlib.import_module(f"grafana_foundation_sdk.models.{panel['type']}")
        found += misfits(panel.pop("options"), plugin.Options, panel["title"])
        found += misfits(panel.pop("targets"), list[prometheus.Dataquery], panel["title"])
        if custom := panel["fieldConfig"]["defaults"].pop("custom", None):
            found += misfits(custom, plugin.FieldConfig, panel["title"])
        found += misfits(panel, dashboard.Panel, panel["title"])
    return [*found, *misfits(board | {"panels": []}, dashboard.Dashboard, board["title"])]


@pytest.mark.parametrize("name", DASHBOARDS)
def test_a_dashboard_fits_grafanas_schema_and_its_panels_lie_side_by_side(name):
    assert misfits_of(DASHBOARDS[name]) == []
    places = [panel["gridPos"] for panel in DASHBOARDS[name]["panels"]]
    cells = [(at["x"] + x, at["y"] + y) for at in places for x in range(at["w"]) for y in range(at["h"])]
    assert len(set(cells)) == len(cells) == 24 * max(at["y"] + at["h"] for at in places)


def test_what_grafanas_schema_does_not_have_is_found():
    board = copy.deepcopy(DASHBOARDS["cluster"])
    board["panels"][0]["options"]["textMode"] = "loud"
    board["panels"][0]["gridPos"] |= {"z": 1, "w": "8"}
    del board["annotations"]
    assert misfits_of(board) == [
        "Job Status.textMode: 'loud'",
        "Job Status.gridPos.w: '8'",
        "Job Status.gridPos: unknown key z",
        "FLURM Cluster: no annotations",
    ]


def test_the_dashboard_of_the_cluster_has_the_panels_of_the_original_design():
    panels = {panel["title"]: panel["type"] for panel in DASHBOARDS["cluster"]["panels"]}
    assert DASHBOARDS["cluster"]["title"] == "FLURM Cluster"
    assert [panels[title] for title in ("Job Status", "Node Status", "Scheduler Performance")] == [
        "stat",
        "piechart",
        "timeseries",
    ]


def test_grafana_is_told_of_the_places_where_compose_puts_its_files():
    service = yaml.safe_load((DEPLOY / "compose" / "compose.yaml").read_text())["services"]["grafana"]
    at = {
        target: DEPLOY / "compose" / source for source, target, *_ in (each.split(":") for each in service["volumes"])
    }
    settings = configparser.ConfigParser()
    settings.read_string(at[service["environment"]["GF_PATHS_CONFIG"]].read_text())
    provider = yaml.safe_load(at["/etc/grafana/provisioning/dashboards/flurm.yaml"].read_text())["providers"][0]
    home = Path(settings["dashboards"]["default_home_dashboard_path"])
    assert (at[provider["options"]["path"]] / home.relative_to(provider["options"]["path"])).is_file()

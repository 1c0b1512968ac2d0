"""A complete in-process controller: supervision tree, HTTP endpoints, startup and reconfiguration."""

import json
import re
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from actors.gateway import keeper
from actors.read_replica import feeder
from flurm.app.application import Application, StartupError
from flurm.bridge.admin_requests import Reconfigure
from flurm.cli.common import control_request
from flurm.config import load
from flurm.core.effects import Done, Rejected
from flurm.net import rpc
from flurm.raft.effects import TakeSnapshot
from flurm.storage.errors import StateDirLockedError
from flurm.util.log_levels import LEVELS
from protocol.constants import MessageType
from protocol.versions import Version
from tests.support.controller.in_process import http_get, running_controller, write_config
from tests.support.faults import supervision_tree
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[3]

DOCUMENTED_METRICS = {
    "flurm_jobs_total": "counter",
    "flurm_jobs_running": "gauge",
    "flurm_jobs_pending": "gauge",
    "flurm_jobs_completed": "counter",
    "flurm_jobs_failed": "counter",
    "flurm_nodes_total": "gauge",
    "flurm_nodes_idle": "gauge",
    "flurm_nodes_allocated": "gauge",
    "flurm_nodes_down": "gauge",
    "flurm_scheduler_cycle_ms": "histogram",
    "flurm_protocol_requests": "counter",
    "flurm_consensus_term": "gauge",
    "flurm_consensus_commits": "counter",
    "flurm_consensus_is_leader": "gauge",
    "flurm_storage_syncs": "counter",
    "flurm_storage_entries": "counter",
    "flurm_storage_snapshots": "counter",
    "flurm_storage_snapshot_seconds": "gauge",
    "flurm_storage_snapshot_failures": "counter",
    "flurm_storage_snapshot_failing": "gauge",
    "flurm_storage_checkpoints": "counter",
    "flurm_storage_checkpoint_seconds": "gauge",
    "flurm_storage_checkpoint_failures": "counter",
    "flurm_storage_checkpoint_failing": "gauge",
    "flurm_consensus_longest_silence_seconds": "gauge",
    "flurm_consensus_timeout_factor": "gauge",
}


def walk(row):
    yield row
    for child in row["children"]:
        yield from walk(child)


def test_supervision_tree_matches_documentation(tmp_path):
    def rows_by_name():
        (root,) = application.system.tree()
        return {row["name"]: row for row in walk(root)}

    policies = supervision_tree.CHILDREN["flurm_sched_plugin_sup"]  # started on demand, in any order
    with running_controller(tmp_path) as application:
        wait_until(lambda: set(policies) <= set(rows_by_name()))
        supervisors = {name: row for name, row in rows_by_name().items() if row.get("strategy")}
        handlers = [child["id"] for child in supervisors["flurm_acceptor_pool"].pop("children")]
    assert handlers == [supervision_tree.CONNECTION_HANDLER] * 8
    assert {name: row["strategy"] for name, row in supervisors.items()} == supervision_tree.STRATEGY
    children = {name: [child["name"] for child in row.get("children", ())] for name, row in supervisors.items()}
    children["flurm_sched_plugin_sup"].sort(key=supervision_tree.WORKERS.index)
    assert children == {name: list(expected) for name, expected in supervision_tree.CHILDREN.items()}


def test_every_actor_class_has_a_supervisor():
    """An actor outside the supervision trees would never be started or restarted."""
    packages = ("actors", "flurm/app", "flurm/controller", "flurm/accounting/daemon", "flurm/node/daemon", "flurm/net")
    sources = {path: path.read_text() for package in packages for path in (ROOT / package).rglob("*.py")}
    kinds = {
        name
        for text in sources.values()
        for name in re.findall(r"(?m)^class (\w+)(?:\[.*?\])?\((?:Gen|Worker|Checker)", text)
    }
    supervisor_source = "".join(path.read_text() for path in (ROOT / "supervisors").glob("*.py"))
    supervisor_source += feeder.CHILD.start + keeper.CHILD.start  # These children are added on demand.
    assert {kind for kind in kinds if f":{kind}" not in supervisor_source} == {"Worker", "Checker"}


def test_metrics_have_the_documented_names_and_types(tmp_path):
    with running_controller(tmp_path) as application:
        wait_until(lambda: "flurm_scheduler_cycle_ms_count" in http_get(application, "/metrics")[1])
        status, text = http_get(application, "/metrics")
        assert status == 200
        declared = dict(re.findall(r"^# TYPE (\S+) (?!untyped)(\S+)", text, re.MULTILINE))
        types = {name.removesuffix("_total"): kind for name, kind in declared.items()}
        for name, kind in DOCUMENTED_METRICS.items():
            assert types.get(name.removesuffix("_total")) == kind, name
        for name in ("flurm_jobs_completed", "flurm_jobs_failed", "flurm_consensus_commits"):
            with_total, plain = (re.findall(rf"^{name}{suffix} (.*)", text, re.MULTILINE) for suffix in ("_total", ""))
            assert with_total == plain != []


def read_counters(application):
    """Return the value of every counter in /metrics, keyed by name and labels."""
    text = http_get(application, "/metrics")[1]
    names = "|".join(re.findall(r"^# TYPE (\w+) counter", text, re.MULTILINE))
    return {key: float(value) for key, value in re.findall(rf"^((?:{names})(?:\{{.*\}})?) (.*)", text, re.MULTILINE)}


def test_counters_never_decrease_across_actor_restarts(tmp_path):
    with running_controller(tmp_path) as application:
        wait_until(lambda: "flurm_scheduler_cycle_ms_count" in http_get(application, "/metrics")[1])
        system = application.system

        def is_restarted(name, old):
            return system.whereis(name) not in (None, old) and all(map(system.whereis, supervision_tree.WORKERS))

        for name in ("flurm_job_manager", "flurm_scheduler_engine", "flurm_consensus", "flurm_protocol_decoder"):
            before, old = read_counters(application), system.whereis(name)
            system.kill(name)
            wait_until(lambda name=name, old=old: is_restarted(name, old))
            after = read_counters(application)
            assert {
                key: (value, after.get(key)) for key, value in before.items() if not after.get(key, 0) >= value
            } == {}
        assert after['flurm_process_restarts_total{process="flurm_job_manager"}'] >= 1


@thorough_only
def test_leader_stays_active_when_state_manager_dies_after_snapshot(tmp_path):
    with running_controller(tmp_path) as application:
        system, published = application.system, application.system.env.published
        system.cast("flurm_state_manager", TakeSnapshot(0))
        wait_until(lambda: published.snapshots.taken)
        old = system.whereis("flurm_state_manager")
        system.kill(old)
        wait_until(lambda: system.whereis("flurm_state_manager") not in (None, old))
        wait_until(lambda: all(map(system.whereis, supervision_tree.WORKERS)))
        assert published.is_active_leader


def test_health_json_matches_documentation(tmp_path):
    with running_controller(tmp_path) as application:
        _, text = wait_until(lambda: (response := http_get(application, "/health"))[0] == 200 and response)
        health = json.loads(text)
        assert (health["status"], health["consensus"]) == ("healthy", "leader")
        application.system.env.published.is_active_leader = False
        assert http_get(application, "/health")[0] == 503, "an inactive leader must be unhealthy"
        application.system.env.published.is_active_leader = True
        assert set(health["nodes"]) == {"total", "up", "down"}
        assert set(health["jobs"]) == {"running", "pending"}


def test_web_ui_shows_tree_nodes_and_jobs(tmp_path):
    with running_controller(tmp_path) as application:
        status, page = http_get(application, "/")
        assert status == 200
        assert all(text in page for text in ("Nodes", "Jobs", "test"))
        assert "flurm_state_manager" in http_get(application, "/tree")[1]


def test_second_controller_error_names_lock_holder(tmp_path):
    with running_controller(tmp_path) as application:
        second = Application(load(application.config_path), application.config_path)
        with pytest.raises(StateDirLockedError) as excinfo:
            second.start()
        assert str(application.pid) in str(excinfo.value)


def test_port_in_use_error_suggests_fix(tmp_path):
    first, second = tmp_path / "a", tmp_path / "b"
    first.mkdir()
    second.mkdir()
    with running_controller(first) as application:
        path = write_config(second, slurmctld_port=application.config.slurmctld_port)
        with pytest.raises(StartupError, match=r"another controller running\? Set slurmctld_port"):
            Application(load(path), path).start()


def test_state_survives_restart(tmp_path):
    with running_controller(tmp_path) as application:
        version = application.system.env.published.cluster.version
        path = application.config_path
    restarted = Application(load(path), path)
    restarted.start()
    try:
        assert restarted.system.env.published.cluster.version > version
        assert restarted.system.env.published.cluster.node_order == application.system.env.published.cluster.node_order
    finally:
        restarted.stop()


def test_invalid_config_changes_nothing_on_reconfigure(tmp_path):
    with running_controller(tmp_path) as application:
        before = application.system.env.published.cluster
        original = application.config_path.read_text()
        application.config_path.write_text(original + "no_such_key = 1\n")
        reply = application.handle_admin_request(Reconfigure())
        assert isinstance(reply, Rejected)
        assert application.system.env.published.cluster is before
        application.config_path.write_text(original + "min_job_age = 77\n")
        assert application.handle_admin_request(Reconfigure()) == Done()
        assert application.system.env.published.cluster.settings.min_job_age_s == 77


def reconfigure_with(application, lines):
    """Reconfigure with `lines` temporarily appended to the configuration file, and return the reply."""
    original = application.config_path.read_text()
    application.config_path.write_text(original + lines)
    try:
        return application.handle_admin_request(Reconfigure())
    finally:
        application.config_path.write_text(original)


def test_unknown_scheduler_plugin_rejects_whole_reconfigure(tmp_path):
    with running_controller(tmp_path) as application:
        reply = reconfigure_with(application, 'min_job_age = 78\nscheduler_plugin = "no_such"\n')
        assert isinstance(reply, Rejected) and "no_such" in reply.text
        assert application.system.env.published.cluster.settings.min_job_age_s == 300


def test_scheduler_plugin_and_log_level_change_immediately(tmp_path):
    with running_controller(tmp_path, schedule_interval=50) as application:
        assert reconfigure_with(application, 'scheduler_plugin = "flurm_sched_fifo"\nlog_level = "error"\n') == Done()
        assert LEVELS.level == "error"
        plugin = lambda: application.system.call("flurm_scheduler_engine", "status")["plugin"]  # noqa: E731
        wait_until(lambda: plugin() == "flurm_sched_fifo")


def test_restart_only_setting_is_deferred_and_reported(tmp_path):
    with running_controller(tmp_path) as application, capture_logs() as logs:
        before = application.config.http_host
        assert reconfigure_with(application, 'http_host = "127.0.0.9"\nkill_wait = 9\n') == Done()
        assert (application.config.http_host, application.config.kill_wait) == (before, 9)
        logged_keys = [
            entry["key"] for entry in logs if entry["event"] == "restart the controller to apply the changed setting"
        ]
        assert logged_keys == ["http_host"]
        assert control_request(application.config, "/api/status?now")["awaits_restart"] == ["http_host"]
        assert reconfigure_with(application, "") == Done()
        assert control_request(application.config, "/api/status?now")["awaits_restart"] == []


def test_unknown_scheduler_plugin_error_suggests_closest_name(tmp_path):
    path = write_config(tmp_path, scheduler_plugin="flurm_sched_backfil")
    with pytest.raises(StartupError, match="did you mean flurm_sched_backfill"):
        Application(load(path), path).start()


def test_requests_and_scheduling_cycles_record_spans(tmp_path):
    with running_controller(tmp_path) as application:
        address = ("127.0.0.1", application.config.slurmctld_port)
        signer = application.system.env.authority.signer
        rpc.call(address, MessageType.REQUEST_PING, None, version=Version.V22_05, signer=signer)

        def spans(name):
            return control_request(application.config, f"/api/trace?name={name}")

        (ping,) = wait_until(lambda: spans("REQUEST_PING"))
        assert (ping["attributes"]["peer"], ping["duration_us"] > 0) == ("127.0.0.1", True)
        assert wait_until(lambda: spans("schedule"))[0]["attributes"]["plugin"] == "flurm_sched_backfill"
        assert http_get(application, "/api/trace?limit=x")[0] == 400

"""The controller as a whole, in this process: the documented tree, what it shows over HTTP, how it starts and ends."""

from __future__ import annotations

import json
import re
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from flurm.application import Application, StartFailed
from flurm.bridge.orders import Reconfigure
from flurm.cli.common import ask
from flurm.config import load
from flurm.core.effects import Done, Rejected
from flurm.log_levels import LEVELS
from flurm.net import rpc
from flurm.raft.effects import TakeSnapshot
from flurm.storage.errors import StateDirHeld
from protocol.constants import MessageType
from protocol.versions import Version
from tests.application.controllers import running, until, write_config
from tests.faults import tree
from tests.thorough import thorough_only

ROOT = Path(__file__).parents[2]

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
}


def get(application: Application, path: str) -> tuple[int, str]:
    url = f"http://127.0.0.1:{application.config.http_port}{path}"
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def walk(row):
    yield row
    for child in row["children"]:
        yield from walk(child)


def test_the_tree_is_the_documented_one(tmp_path):
    def shown():
        (root,) = application.system.tree()
        return {row["name"]: row for row in walk(root)}

    policies = tree.CHILDREN["flurm_sched_plugin_sup"]  # they start when they are needed, in any order
    with running(tmp_path) as application:
        until(lambda: set(policies) <= set(shown()))
        found = {name: row for name, row in shown().items() if row.get("strategy")}
        handlers = [child["id"] for child in found["flurm_acceptor_pool"].pop("children")]
    assert handlers == [tree.UNNAMED] * 8
    assert {name: row["strategy"] for name, row in found.items()} == tree.STRATEGY
    children = {name: [child["name"] for child in row.get("children", ())] for name, row in found.items()}
    children["flurm_sched_plugin_sup"].sort(key=tree.WORKERS.index)
    assert children == {name: list(those) for name, those in tree.CHILDREN.items()}


def test_every_kind_of_process_belongs_to_a_supervisor():
    """The ones that have no place in a tree would never be started, nor restarted."""
    sources = {path: path.read_text() for path in (ROOT / "actors").rglob("*.py")}
    kinds = {name for text in sources.values() for name in re.findall(r"^class (\w+)\(Gen\w+", text, re.MULTILINE)}
    started = "".join(path.read_text() for path in (ROOT / "supervisors").glob("*.py"))
    assert {kind for kind in kinds if f":{kind}" not in started} == set()


def test_metrics_have_the_documented_names_and_types(tmp_path):
    with running(tmp_path) as application:
        until(lambda: "flurm_scheduler_cycle_ms_count" in get(application, "/metrics")[1])
        status, text = get(application, "/metrics")
        assert status == 200
        declared = dict(re.findall(r"^# TYPE (\S+) (?!untyped)(\S+)", text, re.MULTILINE))
        shown = {name.removesuffix("_total"): kind for name, kind in declared.items()}
        for name, kind in DOCUMENTED_METRICS.items():
            assert shown.get(name.removesuffix("_total")) == kind, name
        for name in ("flurm_jobs_completed", "flurm_jobs_failed", "flurm_consensus_commits"):
            with_total, plain = (re.findall(rf"^{name}{end} (.*)", text, re.MULTILINE) for end in ("_total", ""))
            assert with_total == plain != []


def counters(application):
    """Each counter and its labels -> its value."""
    text = get(application, "/metrics")[1]
    names = "|".join(re.findall(r"^# TYPE (\w+) counter", text, re.MULTILINE))
    return {key: float(value) for key, value in re.findall(rf"^((?:{names})(?:\{{.*\}})?) (.*)", text, re.MULTILINE)}


def test_counters_never_fall_whatever_is_restarted(tmp_path):
    with running(tmp_path) as application:
        until(lambda: "flurm_scheduler_cycle_ms_count" in get(application, "/metrics")[1])
        system = application.system

        def renewed(name, old):
            return system.whereis(name) not in (None, old) and all(map(system.whereis, tree.WORKERS))

        for name in ("flurm_job_manager", "flurm_scheduler_engine", "flurm_consensus", "flurm_protocol_decoder"):
            before, old = counters(application), system.whereis(name)
            system.kill(name)
            until(lambda name=name, old=old: renewed(name, old))
            after = counters(application)
            assert {
                key: (value, after.get(key)) for key, value in before.items() if not after.get(key, 0) >= value
            } == {}
        assert after['flurm_process_restarts_total{process="flurm_job_manager"}'] >= 1


@thorough_only
def test_a_state_manager_that_ends_right_after_a_snapshot_leaves_its_controller_in_charge(tmp_path):
    with running(tmp_path) as application:
        system, published = application.system, application.system.env.published
        system.cast("flurm_state_manager", TakeSnapshot(0))
        until(lambda: published.snapshots.taken)
        old = system.whereis("flurm_state_manager")
        system.kill(old)
        until(lambda: system.whereis("flurm_state_manager") not in (None, old))
        until(lambda: all(map(system.whereis, tree.WORKERS)))
        assert published.in_charge


def test_health_is_the_documented_json(tmp_path):
    with running(tmp_path) as application:
        _, text = until(lambda: (found := get(application, "/health"))[0] == 200 and found)
        health = json.loads(text)
        assert (health["status"], health["consensus"]) == ("healthy", "leader")
        application.system.env.published.in_charge = False
        assert get(application, "/health")[0] == 503, "a leader that answers nobody"
        application.system.env.published.in_charge = True
        assert set(health["nodes"]) == {"total", "up", "down"}
        assert set(health["jobs"]) == {"running", "pending"}


def test_the_pages_show_tree_nodes_and_jobs(tmp_path):
    with running(tmp_path) as application:
        status, page = get(application, "/")
        assert status == 200
        assert all(word in page for word in ('href="/tree"', "Nodes", "Jobs", "test"))
        assert "flurm_state_manager" in get(application, "/tree")[1]


def test_a_second_controller_is_told_who_holds_the_state(tmp_path):
    with running(tmp_path) as application:
        second = Application(load(application.config_path), application.config_path)
        with pytest.raises(StateDirHeld) as refused:
            second.start()
        assert str(application.pid) in str(refused.value)


def test_a_taken_port_is_an_error_that_says_what_to_do(tmp_path):
    first, second = tmp_path / "a", tmp_path / "b"
    first.mkdir()
    second.mkdir()
    with running(first) as application:
        path = write_config(second, slurmctld_port=application.config.slurmctld_port)
        with pytest.raises(StartFailed, match=r"another controller running\? Set slurmctld_port"):
            Application(load(path), path).start()


def test_what_was_there_is_there_after_a_restart(tmp_path):
    with running(tmp_path) as application:
        version = application.system.env.published.cluster.version
        path = application.config_path
    again = Application(load(path), path)
    again.start()
    try:
        assert again.system.env.published.cluster.version > version
        assert again.system.env.published.cluster.node_order == application.system.env.published.cluster.node_order
    finally:
        again.stop()


def test_a_bad_configuration_changes_nothing_on_reconfigure(tmp_path):
    with running(tmp_path) as application:
        before = application.system.env.published.cluster
        good = application.config_path.read_text()
        application.config_path.write_text(good + "no_such_key = 1\n")
        reply = application.carry_out(Reconfigure())
        assert isinstance(reply, Rejected)
        assert application.system.env.published.cluster is before
        application.config_path.write_text(good + "min_job_age = 77\n")
        assert application.carry_out(Reconfigure()) == Done()
        assert application.system.env.published.cluster.settings.min_job_age_s == 77


def reconfigured(application, lines):
    """Add lines to the configuration's file, ask for it to be read again, and return the answer."""
    good = application.config_path.read_text()
    application.config_path.write_text(good + lines)
    try:
        return application.carry_out(Reconfigure())
    finally:
        application.config_path.write_text(good)


def test_a_scheduler_plugin_that_there_is_not_is_refused_on_reconfigure_with_all_the_rest(tmp_path):
    with running(tmp_path) as application:
        reply = reconfigured(application, 'min_job_age = 78\nscheduler_plugin = "no_such"\n')
        assert isinstance(reply, Rejected) and "no_such" in reply.text
        assert application.system.env.published.cluster.settings.min_job_age_s == 300


def test_another_scheduler_plugin_and_log_level_count_at_once(tmp_path):
    with running(tmp_path, schedule_interval=50) as application:
        assert reconfigured(application, 'scheduler_plugin = "flurm_sched_fifo"\nlog_level = "error"\n') == Done()
        assert LEVELS.level == "error"
        plugin = lambda: application.system.call("flurm_scheduler_engine", "status")["plugin"]  # noqa: E731
        until(lambda: plugin() == "flurm_sched_fifo")


def test_what_takes_a_restart_stays_until_then_and_is_told(tmp_path):
    with running(tmp_path) as application, capture_logs() as logs:
        before = application.config.http_host
        assert reconfigured(application, 'http_host = "127.0.0.9"\nkill_wait = 9\n') == Done()
        assert (application.config.http_host, application.config.kill_wait) == (before, 9)
        told = [each["key"] for each in logs if each["event"] == "restart the controller to apply the changed setting"]
        assert told == ["http_host"]
        assert ask(application.config, "/api/status?now")["awaits_restart"] == ["http_host"]
        assert reconfigured(application, "") == Done()
        assert ask(application.config, "/api/status?now")["awaits_restart"] == []


def test_an_unknown_scheduler_plugin_is_refused_with_the_nearest_name(tmp_path):
    path = write_config(tmp_path, scheduler_plugin="flurm_sched_backfil")
    with pytest.raises(StartFailed, match="did you mean flurm_sched_backfill"):
        Application(load(path), path).start()


def test_requests_and_scheduling_cycles_leave_spans(tmp_path):
    with running(tmp_path) as application:
        address = ("127.0.0.1", application.config.slurmctld_port)
        signer = application.system.env.authority.signer
        rpc.call(address, MessageType.REQUEST_PING, None, version=Version.V22_05, signer=signer)

        def spans(name):
            return ask(application.config, f"/api/trace?name={name}")

        (ping,) = until(lambda: spans("REQUEST_PING"))
        assert (ping["attributes"]["peer"], ping["duration_us"] > 0) == ("127.0.0.1", True)
        assert until(lambda: spans("schedule"))[0]["attributes"]["plugin"] == "flurm_sched_backfill"
        assert get(application, "/api/trace?limit=x")[0] == 400

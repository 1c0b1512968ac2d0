"""Reconfiguration updates the settings that actors use, except those that need a restart."""

from types import SimpleNamespace

from actors.node_manager import NodeManager
from actors.nodes.health_scheduler import HealthScheduler
from flurm.bridge.admin_requests import Reconfigure
from flurm.config import diff_configs, effective_config
from flurm.controller.accounting import dbd_agent
from flurm.controller.accounting.jobcomp import JobCompWriter
from flurm.controller.agent import node_rpcs
from flurm.core.effects import Done
from flurm.core.records.cluster import AccountingSettings
from tests.support.controller.in_process import running_controller
from tests.support.scheduling.site import load_config
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

HOUR_MS = 3_600_000


def edit_and_reconfigure(application, old, new):
    text = application.config_path.read_text()
    assert old in text
    application.config_path.write_text(text.replace(old, new))
    assert application.handle_admin_request(Reconfigure()) == Done()


def test_restart_only_settings_do_not_reach_cluster_state(tmp_path):
    with running_controller(tmp_path) as application:
        before = application.system.env.published.cluster
        settings = 'slurm_user = "nobody"\nfirst_job_id = 900\nslurm.AccountingStorageEnforce = "associations"\n'
        edit_and_reconfigure(
            application,
            "[flurm]\n",
            f'[flurm]\n{settings}slurm.AccountingStorageType = "accounting_storage/slurmdbd"\n',
        )
        after = application.system.env.published.cluster
        assert (after.accounting.backend, after.settings.slurm_user_id) == (
            "controllers",
            before.settings.slurm_user_id,
        )
        assert after.fingerprint == application.system.env.reading.fingerprint
        assert after.next_job_id == application.config.first_job_id == 900


@thorough_only
def test_invalid_gres_conf_rejects_reconfigure(tmp_path):
    with running_controller(tmp_path) as application:
        before = application.system.env.published.cluster.shape_version
        application.config_path.with_name("gres.conf").write_text("Name=gpu Fiel=/dev/null\n")
        assert "gres.conf:1: Fiel" in application.handle_admin_request(Reconfigure()).text
        assert application.system.env.published.cluster.shape_version == before


@thorough_only
def test_empty_config_file_rejects_reconfigure(tmp_path):
    with running_controller(tmp_path) as application:
        before = application.system.env.published.cluster.fingerprint
        application.config_path.write_text("")
        assert "the file is empty" in application.handle_admin_request(Reconfigure()).text
        assert application.system.env.published.cluster.fingerprint == before


def test_shorter_interval_takes_effect_immediately(tmp_path, monkeypatch):
    sent = set()
    monkeypatch.setattr("actors.nodes.health_scheduler.HEALTH_TICK_S", 3600.0)
    monkeypatch.setattr(NodeManager, "_run_heartbeat", lambda *_: sent.add(node_rpcs.TaskKind.PING))
    monkeypatch.setattr(HealthScheduler, "_run_program", lambda *_: sent.add(node_rpcs.TaskKind.HEALTH) or 3600.0)
    with running_controller(tmp_path, schedule_interval=HOUR_MS, heartbeat_interval=HOUR_MS) as application:
        monkeypatch.setattr("actors.nodes.health_scheduler.HEALTH_TICK_S", 0.05)
        edit_and_reconfigure(application, str(HOUR_MS), "50")
        wait_until(lambda: application.system.call("flurm_scheduler_engine", "status")["interval_s"] == 0.05, 5)
        wait_until(lambda: sent == {node_rpcs.TaskKind.PING, node_rpcs.TaskKind.HEALTH}, 5)


def test_slurmd_timeout_change_needs_no_restart():
    old, new = load_config(), load_config("SlurmdTimeout=30")
    assert not [change.key for change in diff_configs(old, new) if change.needs_restart]
    assert effective_config(old, new).slurmd.heartbeat_interval == 10_000


def test_dbd_agent_reconnects_to_new_accounting_host(monkeypatch, tmp_path):
    connected, closed = [], []

    def connect(addresses, *_):
        connected.append(addresses[0][0])
        return SimpleNamespace(close=lambda: closed.append(addresses[0][0]))

    def register(self):
        self._connection, self._next_sync_s = self._connect(), float("inf")

    monkeypatch.setattr(dbd_agent, "connect_to_accounting", connect)
    monkeypatch.setattr(dbd_agent.DbdAgent, "_register", register)
    monkeypatch.setattr(dbd_agent.DbdAgent, "is_leader", True)
    cluster = SimpleNamespace(accounting=AccountingSettings("daemon"))
    env = SimpleNamespace(published=SimpleNamespace(cluster=cluster), authority=SimpleNamespace(signer=None))
    sender = object.__new__(dbd_agent.DbdAgent)
    vars(sender).update(
        _env=env,
        local_cluster="here",
        must_announce=False,
        _connection=None,
        _addresses=[],
        _registered_at=None,
        _registry_sync=SimpleNamespace(is_stale=False, recheck=lambda: None),
        _dbd_outbox=SimpleNamespace(pending_batches=0, seal_batch=lambda: None, oldest_batches=dict),
        store=SimpleNamespace(directory=tmp_path),
    )
    for host in ("old", "old", "new", "new"):
        env.config = load_config("AccountingStoragePort=6819", f"AccountingStorageHost={host}")
        sender._deliver()
    assert (connected, closed) == (["old", "new"], ["old"])


def test_queued_completions_are_dropped_quietly_when_jobcomp_is_disabled():
    failures = []
    completions = JobCompWriter(load_config, SimpleNamespace(report=lambda *args: failures.append(args)))
    completions._write([{"jobid": 1}])
    assert not failures

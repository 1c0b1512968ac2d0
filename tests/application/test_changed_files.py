"""What the processes of a controller have taken from the configuration follows a reconfiguration, or waits as told."""

from types import SimpleNamespace

from actors.accounting import courier
from actors.accounting.completions import Completions
from actors.net import agent
from actors.node_manager import NodeManager
from flurm.bridge.orders import Reconfigure
from flurm.config import in_force, validate_for_reconfigure
from flurm.core.effects import Done
from flurm.core.records.cluster import Accounting
from tests.application.controllers import running, until
from tests.scheduling.site import config_of
from tests.thorough import thorough_only

HOUR_MS = 3_600_000


def rewrite(application, old, new):
    text = application.config_path.read_text()
    assert old in text
    application.config_path.write_text(text.replace(old, new))
    assert application.carry_out(Reconfigure()) == Done()


def test_what_takes_a_restart_is_not_the_clusters_before_either(tmp_path):
    with running(tmp_path) as application:
        before = application.system.env.published.cluster
        said = 'slurm_user = "nobody"\nfirst_job_id = 900\nslurm.AccountingStorageEnforce = "associations"\n'
        rewrite(
            application, "[flurm]\n", f'[flurm]\n{said}slurm.AccountingStorageType = "accounting_storage/slurmdbd"\n'
        )
        after = application.system.env.published.cluster
        assert (after.accounting.keeper, after.settings.slurm_user_id) == ("controllers", before.settings.slurm_user_id)
        assert after.fingerprint == application.system.env.reading.fingerprint
        assert after.next_job_id == application.config.first_job_id == 900


@thorough_only
def test_a_slip_in_a_file_for_the_nodes_is_told_and_nothing_is_taken(tmp_path):
    with running(tmp_path) as application:
        before = application.system.env.published.cluster.shape_version
        application.config_path.with_name("gres.conf").write_text("Name=gpu Fiel=/dev/null\n")
        assert "gres.conf:1: Fiel" in application.carry_out(Reconfigure()).text
        assert application.system.env.published.cluster.shape_version == before


@thorough_only
def test_a_file_that_has_been_emptied_is_not_taken_for_a_cluster_of_one_machine(tmp_path):
    with running(tmp_path) as application:
        before = application.system.env.published.cluster.fingerprint
        application.config_path.write_text("")
        assert "the file is empty" in application.carry_out(Reconfigure()).text
        assert application.system.env.published.cluster.fingerprint == before


def test_a_shorter_interval_does_not_wait_for_the_end_of_the_longer_one(tmp_path, monkeypatch):
    sent = set()
    monkeypatch.setattr("actors.node_manager.HEALTH_TICK_S", 3600.0)
    monkeypatch.setattr(NodeManager, "_beat", lambda *_: sent.add(agent.Kind.PING))
    monkeypatch.setattr(NodeManager, "_check_health", lambda *_: sent.add(agent.Kind.HEALTH) or 3600.0)
    with running(tmp_path, schedule_interval=HOUR_MS, heartbeat_interval=HOUR_MS) as application:
        monkeypatch.setattr("actors.node_manager.HEALTH_TICK_S", 0.05)
        rewrite(application, str(HOUR_MS), "50")
        until(lambda: application.system.call("flurm_scheduler_engine", "status")["interval_s"] == 0.05, 5)
        until(lambda: sent == {agent.Kind.PING, agent.Kind.HEALTH}, 5)


def test_another_slurmd_timeout_is_not_said_to_take_a_restart():
    old, new = config_of(), config_of("SlurmdTimeout=30")
    assert not [each.key for each in validate_for_reconfigure(old, new) if each.needs_restart]
    assert in_force(old, new).slurmd.heartbeat_interval == 10_000


def test_reports_go_to_the_accounting_daemon_that_is_named_now(monkeypatch, tmp_path):
    called, closed = [], []

    def connect(addresses, *_):
        called.append(addresses[0][0])
        return SimpleNamespace(close=lambda: closed.append(addresses[0][0]))

    def register(self):
        self._connection, self._copy_at_s = self._connect(), float("inf")

    monkeypatch.setattr(courier, "connect", connect)
    monkeypatch.setattr(courier.Courier, "_register", register)
    monkeypatch.setattr(courier.Courier, "leads", True)
    cluster = SimpleNamespace(accounting=Accounting("daemon"))
    env = SimpleNamespace(published=SimpleNamespace(cluster=cluster), authority=SimpleNamespace(signer=None))
    one = object.__new__(courier.Courier)
    vars(one).update(
        _env=env, own_cluster="here", is_missed=False, _connection=None, _addresses=[], _registered=None,
        _to_send=SimpleNamespace(waiting=0, close=lambda: None, oldest=dict), books=SimpleNamespace(directory=tmp_path),
    )  # fmt: skip
    for host in ("old", "old", "new", "new"):
        env.config = config_of("AccountingStoragePort=6819", f"AccountingStorageHost={host}")
        one._deliver()
    assert (called, closed) == (["old", "new"], ["old"])


def test_completions_that_wait_when_nobody_is_to_be_told_any_more_are_no_failure():
    failures = []
    completions = Completions(config_of, SimpleNamespace(tell=lambda *what: failures.append(what)))
    assert completions._is_done_with({"jobid": 1}) and not failures

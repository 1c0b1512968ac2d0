"""Where daemons and clients find each other, whose word they take and who decides, by the keys of slurm.conf."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest

from actors.net.agent import _readers
from actors.node_daemon.settings import Settings, settings_of
from flurm.bridge.configure import node_of
from flurm.bridge.jobs.asked import bound_wait_for_switches
from flurm.bridge.shown.nodes import node_info
from flurm.client.nodes import address_of
from flurm.client.scontrol.show_cluster import node_text
from flurm.config import Machine, load
from flurm.config.auth import signer_of
from flurm.config.munge_key import munge_socket_path
from flurm.node import inventory
from flurm.sched.policies import BUILT_IN
from protocol.auth.munge import inspect
from tests.core.site import Site, configured

NOT_OURS = 1


def node(*lines: str) -> Settings:
    """What the daemon of node n1 goes by."""
    config = configured(*lines)
    own = msgspec.structs.replace(config.slurmd, node_name="n1")
    return settings_of(msgspec.structs.replace(config, slurmd=own), own_uid=0)


@pytest.mark.keys("SlurmctldPort", "ClusterName", "SlurmdSpoolDir")
def test_a_node_calls_the_controller_where_it_listens_and_has_its_own_spool():
    found = node("SlurmctldPort=7001", "ClusterName=site", "SlurmdSpoolDir=/spool/%n")
    assert (found.controllers, found.cluster_name) == ((("ctl", 7001),), "site")
    assert found.spool_dir == "/spool/n1"


@pytest.mark.keys("ControlMachine", "ControlAddr", "BackupController", "BackupAddr")
def test_controllers_are_found_by_their_old_names(tmp_path):
    path = tmp_path / "slurm.conf"
    path.write_text("ControlMachine=a\nControlAddr=10.0.0.1\nBackupController=b\nBackupAddr=10.0.0.2\nNodeName=n1\n")
    config = load(None, machine=Machine(hostname="n1"), overrides={"slurm_conf": str(path)})
    assert settings_of(config, own_uid=0).controllers == (("10.0.0.1", 6817), ("10.0.0.2", 6817))


@pytest.mark.keys("SlurmdParameters.config_overrides")
@pytest.mark.parametrize(("lines", "cpus"), [((), None), (("SlurmdParameters=config_overrides",), 2)])
def test_a_node_registers_what_its_line_says_where_the_site_wants_that(lines, cpus):
    assert node(*lines).cpus == cpus


@pytest.mark.parametrize("lines", [(), ("SlurmdParameters=config_overrides",)])
@pytest.mark.parametrize(
    ("declared", "cores"),
    [
        ("Sockets=1 CoresPerSocket=2 ThreadsPerCore=2", ((0, 2), (1, 3))),
        ("Sockets=1 CoresPerSocket=2 ThreadsPerCore=1", ((0, 2), (1, 3))),
        ("Sockets=1 CoresPerSocket=1 ThreadsPerCore=2", ((0, 2),)),
        ("CPUs=4", ((0,), (2,), (1,), (3,))),
        ("CPUs=8", ()),
    ],
)
def test_tasks_are_bound_where_the_machine_has_the_processors_that_are_declared(monkeypatch, lines, declared, cores):
    monkeypatch.setattr(inventory, "core_cpus", lambda: ((0, 2), (1, 3)))
    config = configured(*lines, "TaskPlugin=task/affinity", f"NodeName=big {declared} RealMemory=999999")
    config = msgspec.structs.replace(config, slurmd=msgspec.structs.replace(config.slurmd, node_name="big"))
    assert settings_of(config, own_uid=0).core_cpus == cores


@pytest.mark.keys("SlurmdUser")
def test_requests_are_for_the_eyes_of_whoever_runs_the_node_daemons():
    assert _readers(configured("SlurmUser=root", "SlurmdUser=daemon")) == [NOT_OURS, 0]


@pytest.mark.keys("AuthInfo.socket", "AuthInfo.ttl")
def test_credentials_come_from_the_sites_munged_and_last_as_long_as_it_says(tmp_path):
    config = configured("AuthInfo=socket=/run/other,ttl=60")
    assert munge_socket_path(config) == "/run/other"
    (tmp_path / "key").write_bytes(bytes(32))
    (tmp_path / "key").chmod(0o600)
    signer = signer_of(msgspec.structs.replace(config, munge_key=str(tmp_path / "key")))
    assert inspect(signer.key, signer.seal(b"", 1000.0)).ttl_s == 60


@pytest.mark.keys("SchedulerParameters.max_switch_wait")
def test_nobody_waits_for_switches_longer_than_the_site_lets_him():
    asked: dict[str, object] = {"req_switch": 1, "wait_for_switch_s": 600}
    bound_wait_for_switches(asked, configured("SchedulerParameters=max_switch_wait=60").max_switch_wait)
    assert asked["wait_for_switch_s"] == 60


@pytest.mark.keys("SchedulerType")
@pytest.mark.parametrize(("kind", "passes"), [("backfill", True), ("builtin", False)])
def test_small_jobs_pass_large_ones_where_the_site_backfills(kind, passes):
    site = Site(f"SchedulerType=sched/{kind}", "DefMemPerCPU=1")
    site.start(num_tasks=1, time_limit_min=30)
    site.submit(exclusive=0, min_nodes=2, time_limit_min=30)
    small = site.submit(time_limit_min=5)
    policy = BUILT_IN[site.config.scheduler_plugin.removeprefix("flurm_sched_")]()
    decided = policy.plan(site.cluster, tuple(site.cluster.pending), site.now_s)
    assert ([each.job_id for each in decided.starts] == [small]) is passes


def test_the_address_for_sbcast_is_shown_with_its_node(tmp_path):
    (tmp_path / "slurm.conf").write_text("ClusterName=site\nSlurmctldHost=localhost\nNodeName=n1 BcastAddr=n1-ib\n")
    (node,) = load(None, overrides={"slurm_conf": str(tmp_path / "slurm.conf")}).nodes
    shown = node_text(node_info(node_of(node, 0, 0), None), [], one_line=True)
    assert " NodeAddr=n1 NodeHostName=n1 BcastAddr=n1-ib " in shown


@pytest.mark.keys("NodeName.BcastAddr")
def test_files_alone_go_to_the_address_for_sbcast(tmp_path):
    (tmp_path / "slurm.conf").write_text("SlurmctldHost=localhost\nNodeName=n1 BcastAddr=n1-ib\nNodeName=n2\n")
    asker = SimpleNamespace(is_remote=False, config=load(None, overrides={"slurm_conf": str(tmp_path / "slurm.conf")}))
    hosts = [address_of(asker, name, for_files=for_files)[0] for name in ("n1", "n2") for for_files in (True, False)]
    assert hosts == ["n1-ib", "n1", "n2", "n2"]

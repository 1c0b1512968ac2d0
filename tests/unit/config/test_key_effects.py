"""Tests of the effect of slurm.conf keys on addresses, authentication, node hardware and scheduling."""

import os
from types import SimpleNamespace

import msgspec
import pytest

from flurm.bridge.configure import node_from_config
from flurm.bridge.info.nodes import node_info
from flurm.bridge.jobs.job_desc import cap_switch_wait
from flurm.client.nodes import resolve_node_address
from flurm.client.scontrol.show_node_partition import format_node
from flurm.config import Machine, load
from flurm.config.auth import create_signer
from flurm.config.munge_key import munge_socket_path
from flurm.controller.agent.node_rpcs import _candidate_daemon_uids
from flurm.node import inventory
from flurm.node.daemon.settings import FlurmdSettings, build_flurmd_settings
from flurm.sched.policies import BUILT_IN
from protocol.auth.munge import inspect_credential
from tests.support.core.configured_site import ConfiguredSite, load_config

DAEMON_UID = 1


def node_settings(*lines: str) -> FlurmdSettings:
    """Return the daemon settings of node n1 for these slurm.conf lines."""
    config = load_config(*lines)
    slurmd = msgspec.structs.replace(config.slurmd, node_name="n1")
    return build_flurmd_settings(msgspec.structs.replace(config, slurmd=slurmd), own_uid=0)


@pytest.mark.keys("SlurmctldPort", "ClusterName", "SlurmdSpoolDir")
def test_node_uses_configured_controller_port_and_own_spool():
    settings = node_settings("SlurmctldPort=7001", "ClusterName=site", "SlurmdSpoolDir=/spool/%n")
    assert (settings.controllers, settings.cluster_name) == ((("ctl", 7001),), "site")
    assert settings.spool_dir == "/spool/n1"


@pytest.mark.keys("ControlMachine", "ControlAddr", "BackupController", "BackupAddr")
def test_legacy_controller_keys_set_addresses(tmp_path):
    path = tmp_path / "slurm.conf"
    path.write_text("ControlMachine=a\nControlAddr=10.0.0.1\nBackupController=b\nBackupAddr=10.0.0.2\nNodeName=n1\n")
    config = load(None, machine=Machine(hostname="n1"), overrides={"slurm_conf": str(path)})
    assert build_flurmd_settings(config, own_uid=0).controllers == (("10.0.0.1", 6817), ("10.0.0.2", 6817))


@pytest.mark.keys("SlurmdParameters.config_overrides")
@pytest.mark.parametrize(("lines", "cpus"), [((), None), (("SlurmdParameters=config_overrides",), 2)])
def test_config_overrides_registers_declared_cpus(lines, cpus):
    assert node_settings(*lines).cpus == cpus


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
def test_tasks_are_bound_only_if_host_has_declared_cpus(monkeypatch, lines, declared, cores):
    monkeypatch.setattr(inventory, "core_cpus", lambda: ((0, 2), (1, 3)))
    config = load_config(*lines, "TaskPlugin=task/affinity", f"NodeName=big {declared} RealMemory=999999")
    config = msgspec.structs.replace(config, slurmd=msgspec.structs.replace(config.slurmd, node_name="big"))
    assert build_flurmd_settings(config, own_uid=0).core_cpus == cores


@pytest.mark.keys("SlurmdUser")
def test_node_requests_can_be_decoded_by_slurmd_user():
    assert _candidate_daemon_uids(load_config("SlurmUser=root", "SlurmdUser=daemon")) == [DAEMON_UID, os.geteuid()]


@pytest.mark.keys("AuthInfo.socket", "AuthInfo.ttl")
def test_authinfo_sets_munge_socket_and_ttl(tmp_path):
    config = load_config("AuthInfo=socket=/run/other,ttl=60")
    assert munge_socket_path(config) == "/run/other"
    (tmp_path / "key").write_bytes(bytes(32))
    (tmp_path / "key").chmod(0o600)
    signer = create_signer(msgspec.structs.replace(config, munge_key=str(tmp_path / "key")))
    assert inspect_credential(signer.key, signer.seal(b"", 1000.0)).ttl_s == 60


@pytest.mark.keys("SchedulerParameters.max_switch_wait")
def test_switch_wait_is_capped_by_max_switch_wait():
    fields: dict[str, object] = {"req_switch": 1, "wait_for_switch_s": 600}
    cap_switch_wait(fields, load_config("SchedulerParameters=max_switch_wait=60").max_switch_wait)
    assert fields["wait_for_switch_s"] == 60


@pytest.mark.keys("SchedulerType")
@pytest.mark.parametrize(("kind", "backfills"), [("backfill", True), ("builtin", False)])
def test_small_job_starts_early_only_with_backfill(kind, backfills):
    site = ConfiguredSite(f"SchedulerType=sched/{kind}", "DefMemPerCPU=1")
    site.start(num_tasks=1, time_limit_min=30)
    site.submit(exclusive=0, min_nodes=2, time_limit_min=30)
    small = site.submit(time_limit_min=5)
    policy = BUILT_IN[site.config.scheduler_plugin.removeprefix("flurm_sched_")]()
    decision = policy.plan(site.cluster, tuple(site.cluster.pending), site.now_s)
    assert ([start.job_id for start in decision.starts] == [small]) is backfills


def test_show_node_includes_bcast_addr(tmp_path):
    (tmp_path / "slurm.conf").write_text("ClusterName=site\nSlurmctldHost=localhost\nNodeName=n1 BcastAddr=n1-ib\n")
    (node,) = load(None, overrides={"slurm_conf": str(tmp_path / "slurm.conf")}).nodes
    output = format_node(node_info(node_from_config(node, 0, 0), None), [], one_line=True)
    assert " NodeAddr=n1 NodeHostName=n1 BcastAddr=n1-ib " in output


@pytest.mark.keys("NodeName.BcastAddr")
def test_bcast_addr_is_used_only_for_file_transfers(tmp_path):
    (tmp_path / "slurm.conf").write_text("SlurmctldHost=localhost\nNodeName=n1 BcastAddr=n1-ib\nNodeName=n2\n")
    client = SimpleNamespace(is_remote=False, config=load(None, overrides={"slurm_conf": str(tmp_path / "slurm.conf")}))
    hosts = [
        resolve_node_address(client, name, for_bcast=for_files)[0]
        for name in ("n1", "n2")
        for for_files in (True, False)
    ]
    assert hosts == ["n1-ib", "n1", "n2", "n2"]

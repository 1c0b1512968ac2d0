"""The folders of a node that a site names: that whose size is its TmpDisk, and those that jobs have to themselves."""

from __future__ import annotations

import pytest

from actors.node_daemon.settings import settings_of
from flurm.config import show
from flurm.config.load import load
from flurm.config.machine import Machine
from flurm.node.inventory import hardware
from tests.slurm.flurm_cluster import FlurmCluster
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

HOST = Machine(hostname="n1", tmp_disk_mib=5)


def site(folder, line):
    (folder / "slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=n1\nNodeName=n1\n{line}\n")
    return load(None, machine=HOST, overrides={"slurm_conf": str(folder / "slurm.conf")})


@pytest.mark.keys("TmpFS")
def test_a_node_measures_the_disk_that_the_site_names_and_has_none_while_that_is_missing(tmp_path):
    folder = settings_of(site(tmp_path, f"TmpFS={tmp_path}/%n"), own_uid=0).tmp_fs
    assert hardware(folder).tmp_disk_mib == 0
    (tmp_path / "n1").mkdir()
    assert hardware(folder).tmp_disk_mib > 0


def test_a_machine_that_is_a_cluster_declares_the_disk_that_it_will_report(tmp_path):
    (tmp_path / "flurm.toml").write_text(f'[flurm.slurm]\nTmpFS = "{tmp_path}"\n')
    assert load(tmp_path / "flurm.toml", machine=HOST).nodes[0].tmp_disk_mib == hardware(str(tmp_path)).tmp_disk_mib


@thorough_only
@pytest.mark.slurm
def test_a_node_registers_the_disk_that_the_site_names():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with FlurmCluster("22.05", ("TmpFS=/mnt/disk", "SlurmdParameters=shutdown_on_reboot")) as cluster:
        cluster.aside("mkdir /mnt/disk; mount -t tmpfs -o size=7m tmpfs /mnt/disk")
        cluster.sandbox.write(
            "/mnt/root/slurm.conf", cluster.sandbox.read("/etc/slurm/slurm.conf") + "SlurmdPort=17001\n"
        )
        assert "Actual temp disk space   = 7 MB" in cluster.client("SLURM_CONF=slurm.conf scontrol show slurmd").stdout


def test_the_newer_name_of_the_plugin_gives_jobs_a_tmp_of_their_own(tmp_path):
    config = site(tmp_path, "NamespaceType=namespace/tmpfs\nSlurmdSpoolDir=/var/spool/slurmd")
    assert list(settings_of(config, own_uid=0).private_dirs) == ["/tmp", "/dev/shm"]
    assert show.values(config, "26.05")["namespace_plugin"] == "namespace/tmpfs"


def test_further_settings_may_follow_the_base_path_on_its_line(tmp_path):
    (tmp_path / "job_container.conf").write_text("BasePath=/local Dirs=/tmp,/var/tmp CloneNSEpilog_Wait=5\n")
    config = site(tmp_path, "NamespaceType=namespace/tmpfs\nSlurmdSpoolDir=/var/spool/slurmd")
    assert settings_of(config, own_uid=0).private_dirs == {"/tmp": "/local", "/var/tmp": "/local"}


@pytest.mark.parametrize(
    ("text", "folders"),
    [
        ("NodeName=n2 BasePath=/local", {}),
        ("NodeName=n[1-2] BasePath=/local", {"/tmp": "/local", "/dev/shm": "/dev/shm"}),
        ("BasePath=/all\nNodeName=n2 BasePath=/local", {"/tmp": "/all", "/dev/shm": "/dev/shm"}),
        ("NodeName=n2 BasePath=none", {"/tmp": "/tmp", "/dev/shm": "/dev/shm"}),
    ],
)
def test_a_file_that_is_for_other_nodes_alone_leaves_this_one_its_tmp(tmp_path, text, folders):
    (tmp_path / "job_container.conf").write_text(f"{text}\n")
    config = site(tmp_path, "NamespaceType=namespace/tmpfs\nSlurmdSpoolDir=/var/spool/slurmd")
    assert settings_of(config, own_uid=0).private_dirs == folders

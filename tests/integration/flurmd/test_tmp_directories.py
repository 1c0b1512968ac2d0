"""Tests of the settings for TmpFS, whose size is a node's TmpDisk, and for per-job private directories."""

import pytest

from flurm.config import show
from flurm.config.load import load
from flurm.config.machine import Machine
from flurm.node.daemon.settings import build_flurmd_settings
from flurm.node.inventory import detect_hardware
from tests.support.slurm.flurm_cluster import FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

HOST = Machine(hostname="n1", tmp_disk_mib=5)


def load_conf(directory, line):
    """Write and load a minimal slurm.conf that includes `line`."""
    (directory / "slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=n1\nNodeName=n1\n{line}\n")
    return load(None, machine=HOST, overrides={"slurm_conf": str(directory / "slurm.conf")})


@pytest.mark.keys("TmpFS")
def test_tmp_disk_is_size_of_tmpfs_or_zero_if_missing(tmp_path):
    directory = build_flurmd_settings(load_conf(tmp_path, f"TmpFS={tmp_path}/%n"), own_uid=0).tmp_fs
    assert detect_hardware(directory).tmp_disk_mib == 0
    (tmp_path / "n1").mkdir()
    assert detect_hardware(directory).tmp_disk_mib > 0


def test_single_machine_cluster_declares_measured_tmp_disk(tmp_path):
    (tmp_path / "flurm.toml").write_text(f'[flurm.slurm]\nTmpFS = "{tmp_path}"\n')
    assert (
        load(tmp_path / "flurm.toml", machine=HOST).nodes[0].tmp_disk_mib == detect_hardware(str(tmp_path)).tmp_disk_mib
    )


@thorough_only
@pytest.mark.slurm
def test_node_registers_size_of_configured_tmpfs():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with FlurmCluster("22.05", ("TmpFS=/mnt/disk", "SlurmdParameters=shutdown_on_reboot")) as cluster:
        cluster.run_admin("mkdir /mnt/disk; mount -t tmpfs -o size=7m tmpfs /mnt/disk")
        cluster.sandbox.write(
            "/mnt/root/slurm.conf", cluster.sandbox.read("/etc/slurm/slurm.conf") + "SlurmdPort=17001\n"
        )
        assert "Actual temp disk space   = 7 MB" in cluster.client("SLURM_CONF=slurm.conf scontrol show slurmd").stdout


def test_namespace_tmpfs_plugin_gives_jobs_private_tmp(tmp_path):
    config = load_conf(tmp_path, "NamespaceType=namespace/tmpfs\nSlurmdSpoolDir=/var/spool/slurmd")
    assert list(build_flurmd_settings(config, own_uid=0).private_dirs) == ["/tmp", "/dev/shm"]
    assert show.config_fields(config, "26.05")["namespace_plugin"] == "namespace/tmpfs"


def test_settings_may_follow_base_path_on_same_line(tmp_path):
    (tmp_path / "job_container.conf").write_text("BasePath=/local Dirs=/tmp,/var/tmp CloneNSEpilog_Wait=5\n")
    config = load_conf(tmp_path, "NamespaceType=namespace/tmpfs\nSlurmdSpoolDir=/var/spool/slurmd")
    assert build_flurmd_settings(config, own_uid=0).private_dirs == {"/tmp": "/local", "/var/tmp": "/local"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("NodeName=n2 BasePath=/local", {}),
        ("NodeName=n[1-2] BasePath=/local", {"/tmp": "/local", "/dev/shm": "/dev/shm"}),
        ("BasePath=/all\nNodeName=n2 BasePath=/local", {"/tmp": "/all", "/dev/shm": "/dev/shm"}),
        ("NodeName=n2 BasePath=none", {"/tmp": "/tmp", "/dev/shm": "/dev/shm"}),
    ],
)
def test_job_container_conf_lines_apply_only_to_named_nodes(tmp_path, text, expected):
    (tmp_path / "job_container.conf").write_text(f"{text}\n")
    config = load_conf(tmp_path, "NamespaceType=namespace/tmpfs\nSlurmdSpoolDir=/var/spool/slurmd")
    assert build_flurmd_settings(config, own_uid=0).private_dirs == expected

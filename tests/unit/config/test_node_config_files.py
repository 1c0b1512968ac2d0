"""Tests of how a reconfiguration validates the files that nodes read, such as gres.conf and cgroup.conf."""

import pytest

from flurm.config import load
from flurm.config.errors import ConfigError
from flurm.node.config_check import check_node_config_files

CONF = "ClusterName=here\nSlurmctldHost=localhost\nNodeName=n[1-2]\nPartitionName=p Nodes=ALL\n"


def check(directory, file, text, line=""):
    """Write `text` to `file` and validate it for a cluster in which n1 runs flurmd and n2 runs slurmd."""
    (directory / "slurm.conf").write_text(CONF + line)
    (directory / file).write_text(text)
    check_node_config_files(load(None, overrides={"slurm_conf": str(directory / "slurm.conf")}), {"n1"})


@pytest.mark.parametrize(
    ("file", "text", "line"),
    [
        ("gres.conf", "Name=gpu Fiel=/dev/null", ""),
        ("gres.conf", "NodeName=n[1-2] Name=gpu Count=many", ""),
        ("gres.conf", "AutoDetect=nvlm", ""),
        ("cgroup.conf", "ConstrainRAMSpce=yes", ""),
        ("oci.conf", "RunTimeRn=x", ""),
        ("job_container.conf", "BsePath=/x", "JobContainerType=job_container/tmpfs\nPrologFlags=Contain"),
        ("topology.conf", "SwitchName=s Nods=n[1-2]", "TopologyPlugin=topology/tree"),
    ],
)
def test_error_includes_file_and_line(tmp_path, file, text, line):
    with pytest.raises(ConfigError, match=f"{file}:1: "):
        check(tmp_path, file, text, line)


def test_file_unreadable_by_controller_is_skipped(tmp_path, monkeypatch):
    with pytest.raises(ConfigError):
        check(tmp_path, "gres.conf", "Name=gpu Fiel=/dev/null")
    monkeypatch.setattr("os.access", lambda path, mode: not str(path).endswith("gres.conf"))
    assert check(tmp_path, "gres.conf", "Name=gpu Fiel=/dev/null") is None


@pytest.mark.parametrize(
    ("file", "text"),
    [("gres.conf", "NodeName=n2 Name=shard Count=4 Flags=fast"), ("job_container.conf", "BsePath=/x")],
)
def test_error_that_affects_no_daemon_is_ignored(tmp_path, file, text):
    check(tmp_path, file, text)

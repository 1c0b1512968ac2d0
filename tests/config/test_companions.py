"""What a reconfiguration finds in the files that are for the nodes."""

import pytest

from flurm.config import load
from flurm.config.errors import ConfigError
from flurm.node.companions import check_companions

CONF = "ClusterName=here\nSlurmctldHost=localhost\nNodeName=n[1-2]\nPartitionName=p Nodes=ALL\n"


def check(folder, file, text, line=""):
    """n1 has flurmd, n2 slurmd."""
    (folder / "slurm.conf").write_text(CONF + line)
    (folder / file).write_text(text)
    check_companions(load(None, overrides={"slurm_conf": str(folder / "slurm.conf")}), {"n1"})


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
def test_a_slip_is_told_with_its_place(tmp_path, file, text, line):
    with pytest.raises(ConfigError, match=f"{file}:1: "):
        check(tmp_path, file, text, line)


def test_a_file_that_the_controller_may_not_read_is_left_to_the_nodes(tmp_path, monkeypatch):
    with pytest.raises(ConfigError):
        check(tmp_path, "gres.conf", "Name=gpu Fiel=/dev/null")
    monkeypatch.setattr("os.access", lambda path, mode: not str(path).endswith("gres.conf"))
    assert check(tmp_path, "gres.conf", "Name=gpu Fiel=/dev/null") is None


@pytest.mark.parametrize(
    ("file", "text"),
    [("gres.conf", "NodeName=n2 Name=shard Count=4 Flags=one_sharing"), ("job_container.conf", "BsePath=/x")],
)
def test_what_stops_no_daemon_is_no_reason_to_refuse(tmp_path, file, text):
    check(tmp_path, file, text)

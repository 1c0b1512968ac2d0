"""A client reuses a loaded slurm.conf only while nothing that it was built from has changed."""

import msgspec
import pytest

from flurm.config.errors import ConfigError
from flurm.config.from_slurm import load_site_config
from flurm.config.machine import Machine
from flurm.config.roles import ConfigRole
from flurm.config.site_cache import load_for_command

MACHINE = Machine(hostname="login")
MAIN = "ClusterName=a\nClusterName=a\nSlurmctldHost=ctl\ninclude nodes.conf\ninclude *.part\n"


@pytest.fixture
def path(tmp_path):
    (tmp_path / "slurm.conf").write_text(MAIN)
    (tmp_path / "nodes.conf").write_text("NodeName=n1\n")
    (tmp_path / "a.part").write_text("PartitionName=a Nodes=ALL\n")
    return str(tmp_path / "slurm.conf")


def test_unchanged_files_give_the_same_object_and_warnings(path):
    first, second = [], []
    assert load_for_command(path, MACHINE, first) is load_for_command(path, MACHINE, second)
    assert first == second != []


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("slurm.conf", MAIN.replace("=a", "=b")),
        ("nodes.conf", "NodeName=n2\n"),
        ("b.part", "PartitionName=b Nodes=ALL\n"),
        ("cgroup.conf", "ConstrainCores=yes\n"),
    ],
)
def test_changed_file_is_noticed(path, tmp_path, name, text):
    old = load_for_command(path, MACHINE, [])
    (tmp_path / name).write_text(text)
    assert old != load_for_command(path, MACHINE, []) == load_site_config(path, MACHINE, [], ConfigRole.COMMAND)


def test_changed_host_name_is_noticed(path):
    load_for_command(path, MACHINE, [])
    renamed = msgspec.structs.replace(MACHINE, hostname="ctl")
    assert load_for_command(path, renamed, []).settings["controller_name"] == "ctl"


def test_deleted_include_is_an_error(path, tmp_path):
    load_for_command(path, MACHINE, [])
    (tmp_path / "nodes.conf").unlink()
    with pytest.raises(ConfigError, match=r"nodes\.conf"):
        load_for_command(path, MACHINE, [])

"""Tests of when memory limits are enforced: as by slurmd with a slurm.conf, and always without one."""

import pytest

from flurm.config.errors import ConfigError
from flurm.config.load import load
from flurm.config.machine import Machine
from flurm.node.cgroups import memory_limit_mib
from flurm.node.daemon.settings import build_flurmd_settings

NODE = "NodeName=n1 RealMemory=1000"
CGROUP = f"{NODE}\nTaskPlugin=task/affinity,task/cgroup"
RAM = "ConstrainRAMSpace=yes"


def memory_limits(config, requested_mib):
    """Return the memory limit in MiB and the swap percentage of a job on n1, or 0 if unlimited."""
    settings = build_flurmd_settings(config, own_uid=0)
    site = {"ram_percent": settings.ram_percent, "least_ram_mib": settings.min_ram_mib}
    plan = {"memory_mib": requested_mib, "programs": site}
    return memory_limit_mib(plan, "memory_mib") and (memory_limit_mib(plan, "memory_mib"), settings.swap_percent)


@pytest.mark.keys("JobAcctGatherParams", "JobAcctGatherParams.OverMemoryKill")
@pytest.mark.parametrize(
    ("lines", "cgroup_conf", "requested_mib", "expected"),
    [
        (NODE, "", 100, 0),
        (NODE, RAM, 100, 0),
        (CGROUP, "ConstrainRAMSpace=no", 100, 0),
        (CGROUP, RAM, 100, (100, None)),
        (CGROUP, RAM, 0, 0),
        (CGROUP, RAM, 1, (30, None)),
        (CGROUP, f"{RAM} MinRAMSpace=200", 100, (200, None)),
        (CGROUP, f"{RAM} AllowedRAMSpace=150 ConstrainSwapSpace=yes AllowedSwapSpace=10", 100, (150, 10)),
        (CGROUP, "ConstrainSwapSpace=yes AllowedSwapSpace=10", 100, (110, 0)),
        (f"{NODE}\nJobAcctGatherParams=UsePss,OverMemoryKill", "", 10, (10, 0)),
        (f"{NODE}\nJobAcctGatherParams=NoOverMemoryKill", "", 10, 0),
        ("NodeName=n1\nTaskPlugin=task/cgroup", RAM, 1, 0),
    ],
)
def test_memory_limit_follows_slurm_conf_and_cgroup_conf(tmp_path, lines, cgroup_conf, requested_mib, expected):
    (tmp_path / "slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=n1\n{lines}\n")
    (tmp_path / "cgroup.conf").write_text(cgroup_conf.replace(" ", "\n"))
    config = load(None, machine=Machine(hostname="n1"), overrides={"slurm_conf": str(tmp_path / "slurm.conf")})
    assert memory_limits(config, requested_mib) == expected


@pytest.mark.parametrize("typo", ["ConstrainRAMSpce=yes", "ConstrainRAMSpace=yse", "AllowedRAMSpace=all"])
def test_typo_in_cgroup_conf_is_an_error(tmp_path, typo):
    (tmp_path / "slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=n1\n{CGROUP}\n")
    (tmp_path / "cgroup.conf").write_text(typo)
    config = load(None, machine=Machine(hostname="n1"), overrides={"slurm_conf": str(tmp_path / "slurm.conf")})
    with pytest.raises(ConfigError, match=r"cgroup\.conf:1: "):
        build_flurmd_settings(config, own_uid=0)


@pytest.mark.parametrize(("memory", "expected"), [("memory = 1000", (1, 0)), ("", 0)])
def test_without_slurm_conf_memory_is_limited_if_node_memory_is_set(tmp_path, memory, expected):
    (tmp_path / "flurm.toml").write_text(f'[[flurm.nodes]]\nname = "n1"\n{memory}\n')
    assert memory_limits(load(tmp_path / "flurm.toml", machine=Machine(hostname="n1")), 1) == expected

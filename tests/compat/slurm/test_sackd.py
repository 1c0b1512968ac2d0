"""Configless Slurm 24.11 daemons: sackd on a login node, a static slurmd and a dynamic slurmd.

FLURM serves their config files and resends them when they change.
"""

import time
from collections.abc import Iterator

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import wait_for_file_text
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.trixie]

CONF_DIR = f"{CLUSTER_DIR}/site"
SERVER = ("--conf-server", "127.0.0.1:6817")
CONF = slurm_conf() + "SlurmctldParameters=enable_configless\nMaxNodeCount=10\nInclude more.conf\n"


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """Start a controller with config files in a non-default directory, and a sackd that has fetched them."""
    if reason := skip_reason("24.11"):
        pytest.skip(reason)
    if not (chroots.directory() / "usr/sbin/sackd").exists():
        pytest.skip("no sackd of Slurm 24.11 in the root (package sackd)")
    with Sandbox(chroots.directory()) as box:
        box.run(f"mkdir -p {CONF_DIR} /run/slurm {CLUSTER_DIR}/spool.n3 {CLUSTER_DIR}/spool.dyn1")
        box.write(f"{CONF_DIR}/slurm.conf", CONF)
        box.write(f"{CONF_DIR}/more.conf", "KillWait=3\n")
        box.write(f"{CONF_DIR}/cgroup.conf", "CgroupPlugin=disabled\n")
        start_flurm(box, "", nodes=(), slurm_conf_path=f"{CONF_DIR}/slurm.conf")
        deadline = time.monotonic() + 20
        while "UP" not in box.run(f"SLURM_CONF={CONF_DIR}/slurm.conf scontrol ping", foreign=True).stdout:
            assert time.monotonic() < deadline, box.read(f"{CLUSTER_DIR}/flurm.out.log")
        box.spawn(["/usr/sbin/sackd", "-D", *SERVER], f"{CLUSTER_DIR}/sackd.out.log", foreign=True)
        wait_for_file_text(box, "/run/slurm/conf/more.conf", "KillWait=3")
        yield box


def wait_until_idle(sandbox: Sandbox, node: str) -> None:
    deadline = time.monotonic() + 30
    while "State=IDLE" not in (output := sandbox.run(f"scontrol show node {node}", foreign=True).stdout):
        assert time.monotonic() < deadline, f"{output}\n{sandbox.read(f'{CLUSTER_DIR}/{node}.out.log')[-2000:]}"
        time.sleep(0.1)


@thorough_only
def test_clients_use_config_fetched_by_sackd(sandbox: Sandbox) -> None:
    assert sandbox.run("scontrol ping", foreign=True).stdout == "Slurmctld(primary) at ctl is UP\n"


@thorough_only
def test_static_and_dynamic_slurmd_fetch_config(sandbox: Sandbox) -> None:
    sandbox.spawn(["slurmd", "-D", "-N", "n3", *SERVER], f"{CLUSTER_DIR}/n3.out.log", foreign=True)
    dynamic_argv = ["slurmd", "-D", "-Z", "-N", "dyn1", "--conf", "CPUs=1 Port=17099", *SERVER]
    sandbox.spawn(dynamic_argv, f"{CLUSTER_DIR}/dyn1.out.log", foreign=True)
    for node in ("n3", "dyn1"):
        wait_until_idle(sandbox, node)


@thorough_only
def test_reconfigure_sends_new_files_to_sackd_and_slurmd(sandbox: Sandbox) -> None:
    sandbox.write(f"{CONF_DIR}/more.conf", "KillWait=4\nMaxJobCount=777\n")
    result = sandbox.run("scontrol reconfigure", foreign=True)
    assert (result.exit, result.stderr) == (0, "")
    for cache in ("/run/slurm/conf", f"{CLUSTER_DIR}/spool.n3/conf-cache", f"{CLUSTER_DIR}/spool.dyn1/conf-cache"):
        wait_for_file_text(sandbox, f"{cache}/more.conf", "MaxJobCount=777")

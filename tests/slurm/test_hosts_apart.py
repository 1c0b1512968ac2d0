"""A site whose hosts have one slurm.conf, and otherwise only what is their own: names, users and files."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import CLUSTER_DIR, Outcome, Sandbox
from tests.slurm.test_credential_types import sandbox_for

pytestmark = pytest.mark.slurm

FLURM = PROGRAMS / "flurm"
SITE = f"""\
ClusterName=site
SlurmctldHost=ctl
SlurmctldPort=7000
SlurmUser=bob
StateSaveLocation={CLUSTER_DIR}/state
SlurmdSpoolDir={CLUSTER_DIR}/spool
SlurmdLogFile={CLUSTER_DIR}/slurmd.log
JobSubmitPlugins=lua
TopologyPlugin=topology/tree
BurstBufferType=burst_buffer/lua
NodeName=first NodeHostname=n1 Port=7001
PartitionName=all Nodes=ALL Default=YES
"""
WITHOUT_BOB = "grep -v ^bob: /etc/passwd > /mnt/few; mount --bind /mnt/few /etc/passwd"


@pytest.fixture
def box() -> Iterator[Sandbox]:
    with sandbox_for("22.05") as box:
        box.open_to_others(FLURM, Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        box.run("mount -t tmpfs none /var/lib")
        box.write("/etc/slurm/slurm.conf", SITE)
        yield box


def on(box: Sandbox, host: str, command: str) -> Outcome:
    return box.run(["unshare", "--mount", "--uts", "bash", "-c", f"hostname {host}; {command}"])


def doctor_on(box: Sandbox, host: str, before: str = ":") -> list[str]:
    report = json.loads(on(box, host, f"{before}; {FLURM} doctor --json").stdout)
    return [f"{each['level']} {each['area']} {each['text']}" for each in report["findings"]]


def test_the_doctor_looks_at_a_controller_that_has_never_run_by_the_sites_file(box: Sandbox) -> None:
    said = doctor_on(box, "ctl")
    assert "ok ports can be had: 7000 (slurmctld_port)" in said
    assert "failure config JobSubmitPlugins=lua: /etc/slurm/job_submit.lua: No such file or directory" in said
    assert any(f"state_dir {CLUSTER_DIR}/state/flurm" in each for each in said)


def test_the_doctor_looks_at_a_node_by_the_sites_file(box: Sandbox) -> None:
    box.write("/etc/slurm/cgroup.conf", "ConstrainRAMSpace=yess\n")
    said = doctor_on(box, "n1", WITHOUT_BOB)
    assert "ok ports can be had: 7001 (slurmd_port)" in said
    assert "failure config SlurmUser=bob: there is no such user on this host" in said
    assert any(each.startswith("failure config /etc/slurm/cgroup.conf:1") for each in said)
    assert not [each for each in said if "state_dir" in each or "job_submit" in each]


def test_the_doctor_takes_no_offence_at_the_slurmd_that_serves_a_node(box: Sandbox) -> None:
    assert on(box, "n1", f"{FLURM} slurmd").exit == 0
    box.write("/etc/slurm/slurm.conf", SITE.replace("/spool", "/another"))
    assert any(each.startswith("ok ports slurmd_port 7001 is held by slurmd") for each in doctor_on(box, "n1"))


def test_the_doctor_names_the_file_that_a_login_host_goes_by(box: Sandbox) -> None:
    assert doctor_on(box, "login")[0] == "ok config /etc/slurm/slurm.conf"


def test_a_node_that_would_take_no_order_of_its_controller_does_not_start(box: Sandbox) -> None:
    done = on(box, "n1", f"{WITHOUT_BOB}; {FLURM} slurmd")
    assert done.exit == 1
    assert "SlurmUser=bob: there is no such user on this host" in done.stderr


def test_a_user_is_told_of_a_slurm_conf_that_he_may_not_read(box: Sandbox) -> None:
    box.run("chmod 600 /etc/slurm/slurm.conf")
    done = box.run(f"{FLURM} sinfo", "alice")
    assert (done.stderr, done.exit) == ("sinfo: fatal: /etc/slurm/slurm.conf: cannot read it: Permission denied\n", 1)


def test_client_config_says_that_it_is_not_the_sites(box: Sandbox) -> None:
    assert "not for that of /etc/slurm/slurm.conf" in box.run(f"{FLURM} client-config", "alice").stderr

"""auth/slurm on a site that has no Slurm daemon left to issue tokens for its users."""

import os
import sys
from pathlib import Path

import pytest

import flurm
from tests.support.slurm.auth_sandboxes import sandbox_for
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.real_slurmd import wait_for_file_text, wait_for_node_state
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

AUTH_SLURM_CONF = ("AuthType=auth/slurm", "CredType=cred/slurm")
CONTROLLER = f"{PROGRAMS}/flurm foreground --config flurm.toml"


@thorough_only
@pytest.mark.parametrize("release", ["24.11", "26.05"])
@pytest.mark.parametrize("hidden", ["/run/slurm", "/run/slurmctld"])
def test_commands_get_tokens_from_controller_or_flurmd(release: str, hidden: str) -> None:
    with sandbox_for(release) as box:
        box.expose_paths(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        start_flurm(box, slurm_conf(extra_lines=AUTH_SLURM_CONF), nodes=("n1",))
        wait_for_file_text(box, f"{CLUSTER_DIR}/n1.out.log", "registered")
        wait_for_node_state(box, "n1", foreign=True)
        box.run(f"rm {hidden}/sack.socket")
        for srun, foreign in (("srun", True), (f"{PROGRAMS}/flurm srun", False)):
            result = box.run(f"{srun} -w n1 id -un", "alice", foreign=foreign)
            assert (result.stdout, result.exit) == ("alice\n", 0), result


@thorough_only
@pytest.mark.keys("AuthInfo.use_client_ids")
def test_use_client_ids_keeps_name_and_groups_across_restart() -> None:
    with sandbox_for("24.11") as box:
        box.run("grep -v alice /etc/passwd > /mnt/few; echo lab:x:2000:alice >> /etc/group")
        first = start_flurm(
            box, slurm_conf(extra_lines=(*AUTH_SLURM_CONF, "AuthInfo=use_client_ids")), nodes=("n1",)
        ).controller
        wait_for_node_state(box, "n1", foreign=True)
        job = box.run("sbatch --parsable -H -w n1 -o %u.out --wrap 'id -Gn'", "alice", foreign=True).stdout.strip()
        box.run(f"{PROGRAMS}/flurm stop --config {CLUSTER_DIR}/flurm.toml")
        first.wait(30)
        isolated_controller = f"mount --bind /mnt/few /etc/passwd; exec {CONTROLLER}"
        box.spawn(["unshare", "--mount", "sh", "-c", isolated_controller], f"{CLUSTER_DIR}/flurm.out.log")
        box.run(f"until scontrol release {job}; do sleep 0.2; done", foreign=True)
        wait_for_file_text(box, "/mnt/alice/alice.out", "alice lab\n")
        assert box.run("srun -w n1 id -Gn", "alice", foreign=True).stdout == "alice lab\n"


@thorough_only
def test_flurmd_fetches_config_with_only_slurm_key() -> None:
    with sandbox_for("24.11") as box:
        box.run("mkdir /mnt/site; cp -p /etc/slurm/slurm.key /mnt/site; mount -t tmpfs none /var/lib")
        box.write(
            "/mnt/site/slurm.conf", slurm_conf(extra_lines=(*AUTH_SLURM_CONF, "SlurmctldParameters=enable_configless"))
        )
        start_flurm(box, "", nodes=(), slurm_conf_path="/mnt/site/slurm.conf")
        daemon = f"{PROGRAMS}/flurm slurmd -D -N n1 --conf-server 127.0.0.1"
        box.spawn(daemon.split(), f"{CLUSTER_DIR}/n1.out.log")
        wait_for_file_text(box, "/run/slurm/conf/slurm.conf", "auth/slurm")
        wait_for_node_state(box, "n1", foreign=True)


@thorough_only
def test_flurmd_accepts_tokens_from_newer_slurmctld() -> None:
    with sandbox_for("26.05") as box:
        box.write("/etc/slurm/slurm.conf", slurm_conf(extra_lines=AUTH_SLURM_CONF))
        box.run(f"mkdir {CLUSTER_DIR}/state")
        box.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=True)
        box.spawn([f"{PROGRAMS}/flurm", "slurmd", "-D", "-N", "n1"], f"{CLUSTER_DIR}/n1.out.log")
        wait_for_node_state(box, "n1", foreign=True)
        result = box.run("sbatch -Q -W -w n1 -o out --wrap 'id -un'; cat out; srun -w n1 id -un", "alice", foreign=True)
        assert result.stdout == "alice\n" * 2, result

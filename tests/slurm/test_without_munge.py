"""A site with auth/slurm on which no daemon of Slurm's is left to make its users' tokens."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

import flurm
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import await_node, await_text
from tests.slurm.sandbox import CLUSTER_DIR
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_credential_types import sandbox_for
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

TOKENS = ("AuthType=auth/slurm", "CredType=cred/slurm")
CONTROLLER = f"{PROGRAMS}/flurm foreground --config flurm.toml"


@thorough_only
@pytest.mark.parametrize("release", ["24.11", "26.05"])
@pytest.mark.parametrize("hidden", ["/run/slurm", "/run/slurmctld"])
def test_commands_work_beside_the_controller_and_beside_flurmd(release: str, hidden: str) -> None:
    with sandbox_for(release) as box:
        box.open_to_others(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        start_flurm(box, slurm_conf(more=TOKENS), nodes=("n1",))
        await_text(box, f"{CLUSTER_DIR}/n1.out.log", "registered")
        await_node(box, "n1", foreign=True)
        box.run(f"rm {hidden}/sack.socket")
        for srun, foreign in (("srun", True), (f"{PROGRAMS}/flurm srun", False)):
            done = box.run(f"{srun} -w n1 id -un", "alice", foreign=foreign)
            assert (done.stdout, done.exit) == ("alice\n", 0), done


@thorough_only
@pytest.mark.keys("AuthInfo.use_client_ids")
def test_a_user_whom_the_controller_does_not_know_has_his_name_and_groups_also_after_a_restart() -> None:
    with sandbox_for("24.11") as box:
        box.run("grep -v alice /etc/passwd > /mnt/few; echo lab:x:2000:alice >> /etc/group")
        first = start_flurm(box, slurm_conf(more=(*TOKENS, "AuthInfo=use_client_ids")), nodes=("n1",)).controller
        await_node(box, "n1", foreign=True)
        job = box.run("sbatch --parsable -H -w n1 -o %u.out --wrap 'id -Gn'", "alice", foreign=True).stdout.strip()
        box.run(f"{PROGRAMS}/flurm stop --config {CLUSTER_DIR}/flurm.toml")
        first.wait(30)
        apart = f"mount --bind /mnt/few /etc/passwd; exec {CONTROLLER}"
        box.spawn(["unshare", "--mount", "sh", "-c", apart], f"{CLUSTER_DIR}/flurm.out.log")
        box.run(f"until scontrol release {job}; do sleep 0.2; done", foreign=True)
        await_text(box, "/mnt/alice/alice.out", "alice lab\n")
        assert box.run("srun -w n1 id -Gn", "alice", foreign=True).stdout == "alice lab\n"


@thorough_only
def test_flurmd_fetches_its_files_with_nothing_but_the_key() -> None:
    with sandbox_for("24.11") as box:
        box.run("mkdir /mnt/site; cp -p /etc/slurm/slurm.key /mnt/site; mount -t tmpfs none /var/lib")
        box.write("/mnt/site/slurm.conf", slurm_conf(more=(*TOKENS, "SlurmctldParameters=enable_configless")))
        start_flurm(box, "", nodes=(), slurm_conf_path="/mnt/site/slurm.conf")
        daemon = f"{PROGRAMS}/flurm slurmd -D -N n1 --conf-server 127.0.0.1"
        box.spawn(daemon.split(), f"{CLUSTER_DIR}/n1.out.log")
        await_text(box, "/run/slurm/conf/slurm.conf", "auth/slurm")
        await_node(box, "n1", foreign=True)


@thorough_only
def test_flurmd_reads_the_tokens_that_a_newer_slurmctld_makes_for_it() -> None:
    with sandbox_for("26.05") as box:
        box.write("/etc/slurm/slurm.conf", slurm_conf(more=TOKENS))
        box.run(f"mkdir {CLUSTER_DIR}/state")
        box.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=True)
        box.spawn([f"{PROGRAMS}/flurm", "slurmd", "-D", "-N", "n1"], f"{CLUSTER_DIR}/n1.out.log")
        await_node(box, "n1", foreign=True)
        done = box.run("sbatch -Q -W -w n1 -o out --wrap 'id -un'; cat out; srun -w n1 id -un", "alice", foreign=True)
        assert done.stdout == "alice\n" * 2, done

"""LaunchParameters that change what nodes are told of a user's groups."""

from __future__ import annotations

import pytest

from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import await_node, start_real_slurmd
from tests.slurm.sandbox import CLUSTER_DIR
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_credential_types import sandbox_for
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

JOIN = "echo lab:x:2000:alice >> /etc/group"


@thorough_only
@pytest.mark.keys("LaunchParameters.disable_send_gids")
@pytest.mark.parametrize("release", ["22.05", "24.11"])
def test_without_send_gids_a_job_has_the_groups_that_only_the_nodes_know(release: str) -> None:
    more = ("LaunchParameters=disable_send_gids", "PrologFlags=Contain")
    text, foreign = slurm_conf(more=more), release != "22.05"
    with sandbox_for(release) as box:
        box.run(f"cp /etc/group /mnt/before; {JOIN}; install -d -g lab -m 770 /mnt/lab")
        first = start_flurm(box, text, nodes=("n2",)).controller
        await_node(box, "n2")
        box.run(f"{PROGRAMS}/flurm stop --config {CLUSTER_DIR}/flurm.toml")
        first.wait(30)
        apart = f"mount --bind /mnt/before /etc/group; exec {PROGRAMS}/flurm foreground --config flurm.toml"
        box.spawn(["unshare", "--mount", "sh", "-c", apart], f"{CLUSTER_DIR}/flurm.out.log")
        start_real_slurmd(box, "n1", text, foreign)
        box.write("/mnt/alice/script", "#!/bin/sh\nid -Gn\n", "alice", 0o755)
        for node in ("n1", "n2"):
            await_node(box, node)
            batch = f"sbatch -Q -W -w {node} -o out script; cat out"
            done = box.run(f"{batch}; srun -w {node} --bcast=/mnt/lab/{node} ./script", "alice", foreign=foreign)
            assert done.stdout == "alice lab\n" * 2, (node, done)


@thorough_only
@pytest.mark.parametrize(
    ("release", "lines"), [("22.05", ""), ("24.11", ""), ("24.11", "AuthType=auth/slurm CredType=cred/slurm")]
)
def test_slurmd_can_name_the_groups_for_nss_slurm(release: str, lines: str) -> None:
    text, foreign = slurm_conf(more=("LaunchParameters=enable_nss_slurm", *lines.split())), release != "22.05"
    with sandbox_for(release) as box:
        box.run(JOIN)
        start_flurm(box, text, nodes=())
        start_real_slurmd(box, "n1", text, foreign)
        await_node(box, "n1", foreign=foreign)
        done = box.run("srun -w n1 scontrol getent n1", "alice", foreign=foreign)
        assert ":2000:alice" in done.stdout and "\nlab:" in done.stdout, done

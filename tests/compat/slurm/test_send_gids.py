"""LaunchParameters that control which group information the controller sends to nodes."""

import pytest

from tests.support.slurm.auth_sandboxes import sandbox_for
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd, wait_for_node_state
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

ADD_ALICE_TO_LAB = "echo lab:x:2000:alice >> /etc/group"


@pytest.mark.keys("LaunchParameters.disable_send_gids")
@pytest.mark.parametrize("release", ["22.05", "24.11"])
def test_disable_send_gids_resolves_groups_on_node(release: str) -> None:
    extra_lines = ("LaunchParameters=disable_send_gids", "PrologFlags=Contain")
    text, foreign = slurm_conf(extra_lines=extra_lines), release != "22.05"
    with sandbox_for(release) as box:
        box.run(f"cp /etc/group /mnt/before; {ADD_ALICE_TO_LAB}; install -d -g lab -m 770 /mnt/lab")
        first = start_flurm(box, text, nodes=("n2",)).controller
        wait_for_node_state(box, "n2")
        box.run(f"{PROGRAMS}/flurm stop --config {CLUSTER_DIR}/flurm.toml")
        first.wait(30)
        isolated_controller = (
            f"mount --bind /mnt/before /etc/group; exec {PROGRAMS}/flurm foreground --config flurm.toml"
        )
        box.spawn(["unshare", "--mount", "sh", "-c", isolated_controller], f"{CLUSTER_DIR}/flurm.out.log")
        start_real_slurmd(box, "n1", text, foreign)
        box.write("/mnt/alice/script", "#!/bin/sh\nid -Gn\n", "alice", 0o755)
        for node in ("n1", "n2"):
            wait_for_node_state(box, node)
            batch = f"sbatch -Q -W -w {node} -o out script; cat out"
            result = box.run(f"{batch}; srun -w {node} --bcast=/mnt/lab/{node} ./script", "alice", foreign=foreign)
            assert result.stdout == "alice lab\n" * 2, (node, result)


@pytest.mark.parametrize(
    ("release", "lines"), [("22.05", ""), ("24.11", ""), ("24.11", "AuthType=auth/slurm CredType=cred/slurm")]
)
def test_slurmd_receives_group_names_for_nss_slurm(release: str, lines: str) -> None:
    text, foreign = slurm_conf(extra_lines=("LaunchParameters=enable_nss_slurm", *lines.split())), release != "22.05"
    with sandbox_for(release) as box:
        box.run(ADD_ALICE_TO_LAB)
        start_flurm(box, text, nodes=())
        start_real_slurmd(box, "n1", text, foreign)
        wait_for_node_state(box, "n1", foreign=foreign)
        result = box.run("srun -w n1 scontrol getent n1", "alice", foreign=foreign)
        assert ":2000:alice" in result.stdout and "\nlab:" in result.stdout, result


def start_controller_without_alice(box: Sandbox, text: str, daemon: str, foreign: bool) -> None:
    """Start node n1, where alice is in the group lab, and a controller that cannot resolve her."""
    box.run(f"grep -v ^alice: /etc/passwd > /mnt/passwd; {ADD_ALICE_TO_LAB}; install -d -g lab -m 775 /mnt/lab")
    first = start_flurm(box, text, nodes=("n1",) if daemon == "flurmd" else ()).controller
    box.run(f"until {PROGRAMS}/flurm stop --config {CLUSTER_DIR}/flurm.toml; do sleep 0.1; done")
    first.wait(30)
    controller = f"mount --bind /mnt/passwd /etc/passwd; exec {PROGRAMS}/flurm foreground --config flurm.toml"
    box.spawn(["unshare", "--mount", "sh", "-c", controller], f"{CLUSTER_DIR}/flurm.out.log")
    if daemon == "slurmd":
        start_real_slurmd(box, "n1", text, foreign)
    wait_for_node_state(box, "n1", foreign=foreign)
    box.write("/mnt/alice/script", "#!/bin/sh\nid -Gn\n", "alice", 0o755)


@pytest.mark.parametrize(
    ("daemon", "release", "lines"),
    [
        ("flurmd", "22.05", ""),
        pytest.param("slurmd", "22.05", "LaunchParameters=disable_send_gids", marks=thorough_only),
        pytest.param("slurmd", "24.11", "", marks=thorough_only),
        pytest.param("slurmd", "26.05", "", marks=thorough_only),
        pytest.param("slurmd", "24.11", "LaunchParameters=enable_nss_slurm", marks=thorough_only),
        pytest.param("slurmd", "24.11", "AuthType=auth/slurm CredType=cred/slurm", marks=thorough_only),
        pytest.param("flurmd", "24.11", "AuthType=auth/slurm CredType=cred/slurm", marks=thorough_only),
    ],
)
def test_node_resolves_the_groups_of_a_user_unknown_to_the_controller(daemon: str, release: str, lines: str) -> None:
    text, foreign = slurm_conf(extra_lines=("PrologFlags=Contain", *lines.split())), release != "22.05"
    with sandbox_for(release) as box:
        start_controller_without_alice(box, text, daemon, foreign)
        # With cred/slurm, slurmd writes a broadcast with the groups in the token only.
        directory = "/mnt/alice" if daemon == "slurmd" and "cred/slurm" in lines else "/mnt/lab"
        for command in (
            "sbatch -Q -W -w n1 -o /mnt/lab/out script; cat /mnt/lab/out",
            "srun -w n1 ./script",
            f"srun -w n1 --bcast={directory}/copy ./script",
        ):
            result = box.run(command, "alice", foreign=foreign)
            assert result.stdout == "alice lab\n", (
                f"{command}: {result}\n" + box.run(f"tail -n 40 {CLUSTER_DIR}/*.log").stdout
            )


@pytest.mark.parametrize("lines", ["", "PrologFlags=Contain"])
def test_job_is_held_if_neither_the_controller_nor_slurmd_resolves_its_groups(lines: str) -> None:
    with sandbox_for("22.05") as box:
        start_controller_without_alice(box, slurm_conf(extra_lines=tuple(lines.split())), "slurmd", foreign=False)
        step = box.run("srun -w n1 ./script", "alice")
        assert step.stdout == "" and step.exit not in (0, 124), step
        job = box.run("sbatch --parsable -w n1 -o out script", "alice").stdout.strip()
        box.run(f"until squeue -h -j {job} -o %T,%r | grep -q PENDING,JobHeldAdmin; do sleep 0.1; done")
        output = box.run(f"scontrol show job {job}").stdout
        assert "JobState=PENDING" in output and "cannot resolve uid 1001" in output, output
        wait_for_node_state(box, "n1")
        box.run(f"cat /etc/passwd > /mnt/passwd; scontrol reconfigure; scontrol release {job}")
        box.run(f"scontrol update job={job} StartTime=now")
        assert box.run("until [ -s out ]; do sleep 0.1; done; cat out", "alice").stdout == "alice lab\n"

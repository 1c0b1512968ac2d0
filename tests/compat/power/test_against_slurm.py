"""With 100 cloud nodes, Debian's clients and slurmd see the same behaviour from FLURM as from slurmctld."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.hostlist import expand, fold, sort_hostnames
from tests.support.power.cloud_cluster import NODE_COUNT, CloudCluster
from tests.support.slurm import chroots
from tests.support.slurm.cluster import RELEASES
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

CONF = (
    "SuspendTime=2", "SuspendTimeout=2", "SuspendRate=0", "ResumeRate=0", "SuspendExcNodes=c3",
    "PrivateData=cloud", "SlurmctldParameters=power_save_interval=1",
)  # fmt: skip
NODE_STATES_COMMAND = "sinfo -h -p cloud -o '%D %T' | sort"


def run_scenario(release: str, flurm: bool) -> dict[str, object]:
    """Run the scenario and return its observations. Both controllers must also reach every awaited state."""
    observations: dict[str, object] = {}
    with CloudCluster(release, *CONF, flurm=flurm) as cloud:

        def state_of(node: str) -> str:
            return cloud.run_command(f"scontrol show node {node} | grep -oE 'State=[^ ]*|Reason=[^[]*'")

        def take_program_calls() -> dict[str, str]:
            """Return the hostlist passed to each power saving program since the last call."""
            lines = [line.split() for line in cloud.run_command(f"cd {CLUSTER_DIR}; cat calls; : > calls").splitlines()]
            names = {
                program: [name for logged, nodes in lines if logged == program for name in expand(nodes)]
                for program, _ in lines
            }
            return {program: fold(sort_hostnames(nodes)) for program, nodes in names.items()}

        cloud.wait_for_output(NODE_STATES_COMMAND, f"{NODE_COUNT} idle~")
        observations["at first"] = (
            state_of("c1"),
            cloud.run_command("scontrol show partition unsure | grep -o 'ResumeTimeout.*'"),
        )

        cloud.run_command(f"touch {CLUSTER_DIR}/hang")
        cloud.run_command(
            f"(srun -Q -N {NODE_COUNT} printenv SLURMD_NODENAME > out 2>&1; echo $? > status) > /dev/null 2>&1 &",
            "alice",
        )
        cloud.wait_for_output(NODE_STATES_COMMAND, f"{NODE_COUNT} allocated#")
        observations["while the program hangs"] = cloud.run_command("squeue -h -o '%T %N %r'"), state_of("c1")
        cloud.wait_for_output(f"test -s {CLUSTER_DIR}/resume.path && echo told", "told")
        resume_file = json.loads(cloud.sandbox.read(f"{CLUSTER_DIR}/resume.json"))
        if release == "22.05":
            observations["its file"] = (
                resume_file["all_nodes"],
                [(entry["job_id"], entry["nodes"]) for entry in resume_file["jobs"]],
            )
        else:
            observations["its file"] = (
                resume_file["all_nodes_resume"],
                [entry | {"nodes": None} for entry in resume_file["jobs"]],
            )
        cloud.run_command(f"rm {CLUSTER_DIR}/hang")
        cloud.wait_for_output("cat /mnt/alice/status", "0")
        observations["the job has run on"] = fold(sort_hostnames(cloud.sandbox.read("/mnt/alice/out").split()))
        cloud.wait_for_output(NODE_STATES_COMMAND, f"1 idle\n{NODE_COUNT - 1} idle~")
        observations["programs"] = take_program_calls()

        observations["who may not"] = cloud.run_command("scontrol update nodename=c3 state=power_down", "alice")
        cloud.run_command("scontrol update nodename=c3 state=power_down_asap reason=thrift")
        cloud.wait_for_output(NODE_STATES_COMMAND, f"{NODE_COUNT} idle~")
        observations["powered down by hand"] = state_of("c3"), take_program_calls()
        cloud.run_command(
            "scontrol update nodename=c3 state=power_up" if release == "22.05" else "scontrol power up c3"
        )
        cloud.wait_for_output("sinfo -h -p cloud -n c3 -o %T", "idle")
        observations["powered up by hand"] = take_program_calls()

        job = cloud.run_command("sbatch --parsable --no-requeue -p unsure -w c1,x1 --wrap true", "alice")
        cloud.wait_for_output("sinfo -h -n x1 -o '%T %E'", "down~ ResumeTimeout reached")
        cloud.wait_for_output(f"grep -c fail {CLUSTER_DIR}/calls", "1")
        cloud.wait_for_output(f"squeue -h -t all -j {job} -o '%T %r'", "NODE_FAIL NodeDown")
        observations["half have come"] = {
            program: nodes for program, nodes in take_program_calls().items() if program != "suspend"
        }
        cloud.run_command("scontrol update nodename=x1 state=resume")
        observations["given another chance"] = cloud.run_command("sinfo -h -n x1 -o %T")

        if release != "22.05":
            cloud.run_command("scontrol update SuspendExcNodes+=c4; scontrol update SuspendExcNodes-=c3")
            observations["excluded"] = cloud.run_command("scontrol show config | grep SuspendExcNodes")
            cloud.wait_for_output("sinfo -h -p cloud -n c3 -o %T", "idle~")
    return observations


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_hundred_cloud_nodes_behave_as_under_slurmctld(release):
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with ThreadPoolExecutor(2) as executor:
        flurm_result, slurm_result = executor.map(run_scenario, (release, release), (True, False))
    assert flurm_result == slurm_result
    assert flurm_result["the job has run on"] == f"c[1-{NODE_COUNT}]"
    assert flurm_result["programs"] == {"resume": f"c[1-{NODE_COUNT}]", "suspend": f"c[1-2,4-{NODE_COUNT}]"}

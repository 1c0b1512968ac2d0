"""100 nodes that exist only when needed: Debian's clients and slurmd see of FLURM what they see of slurmctld."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.hostlist import expand, fold, in_order
from tests.power.cloud import NODES, Cloud
from tests.slurm import roots
from tests.slurm.cluster import RELEASES
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

CONF = (
    "SuspendTime=2", "SuspendTimeout=2", "SuspendRate=0", "ResumeRate=0", "SuspendExcNodes=c3",
    "PrivateData=cloud", "SlurmctldParameters=power_save_interval=1",
)  # fmt: skip
STATES = "sinfo -h -p cloud -o '%D %T' | sort"


def story(release: str, flurm: bool) -> dict[str, object]:
    """What is seen on the way; where it waits for something, that has to be the same too."""
    seen: dict[str, object] = {}
    with Cloud(release, *CONF, flurm=flurm) as cloud:

        def state_of(node: str) -> str:
            return cloud.say(f"scontrol show node {node} | grep -oE 'State=[^ ]*|Reason=[^[]*'")

        def called() -> dict[str, str]:
            lines = [line.split() for line in cloud.say(f"cd {CLUSTER_DIR}; cat calls; : > calls").splitlines()]
            names = {
                what: [name for each, nodes in lines if each == what for name in expand(nodes)] for what, _ in lines
            }
            return {what: fold(in_order(nodes)) for what, nodes in names.items()}

        cloud.until(STATES, f"{NODES} idle~")
        seen["at first"] = state_of("c1"), cloud.say("scontrol show partition unsure | grep -o 'ResumeTimeout.*'")

        cloud.say(f"touch {CLUSTER_DIR}/hang")
        cloud.say(
            f"(srun -Q -N {NODES} printenv SLURMD_NODENAME > out 2>&1; echo $? > status) > /dev/null 2>&1 &", "alice"
        )
        cloud.until(STATES, f"{NODES} allocated#")
        seen["while the program hangs"] = cloud.say("squeue -h -o '%T %N %r'"), state_of("c1")
        cloud.until(f"test -s {CLUSTER_DIR}/resume.path && echo told", "told")
        told = json.loads(cloud.sandbox.read(f"{CLUSTER_DIR}/resume.json"))
        if release == "22.05":
            seen["its file"] = told["all_nodes"], [(each["job_id"], each["nodes"]) for each in told["jobs"]]
        else:
            seen["its file"] = told["all_nodes_resume"], [each | {"nodes": None} for each in told["jobs"]]
        cloud.say(f"rm {CLUSTER_DIR}/hang")
        cloud.until("cat /mnt/alice/status", "0")
        seen["the job has run on"] = fold(in_order(cloud.sandbox.read("/mnt/alice/out").split()))
        cloud.until(STATES, f"1 idle\n{NODES - 1} idle~")
        seen["programs"] = called()

        seen["who may not"] = cloud.say("scontrol update nodename=c3 state=power_down", "alice")
        cloud.say("scontrol update nodename=c3 state=power_down_asap reason=thrift")
        cloud.until(STATES, f"{NODES} idle~")
        seen["powered down by hand"] = state_of("c3"), called()
        cloud.say("scontrol update nodename=c3 state=power_up" if release == "22.05" else "scontrol power up c3")
        cloud.until("sinfo -h -p cloud -n c3 -o %T", "idle")
        seen["powered up by hand"] = called()

        job = cloud.say("sbatch --parsable --no-requeue -p unsure -w c1,x1 --wrap true", "alice")
        cloud.until("sinfo -h -n x1 -o '%T %E'", "down~ ResumeTimeout reached")
        cloud.until(f"grep -c fail {CLUSTER_DIR}/calls", "1")
        cloud.until(f"squeue -h -t all -j {job} -o '%T %r'", "NODE_FAIL NodeDown")
        seen["half have come"] = {what: nodes for what, nodes in called().items() if what != "suspend"}
        cloud.say("scontrol update nodename=x1 state=resume")
        seen["given another chance"] = cloud.say("sinfo -h -n x1 -o %T")

        if release != "22.05":
            cloud.say("scontrol update SuspendExcNodes+=c4; scontrol update SuspendExcNodes-=c3")
            seen["excluded"] = cloud.say("scontrol show config | grep SuspendExcNodes")
            cloud.until("sinfo -h -p cloud -n c3 -o %T", "idle~")
    return seen


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_a_hundred_nodes_come_and_go_as_under_slurmctld(release):
    if reason := roots.missing():
        pytest.skip(reason)
    with ThreadPoolExecutor(2) as both:
        of_flurm, of_slurm = both.map(story, (release, release), (True, False))
    assert of_flurm == of_slurm
    assert of_flurm["the job has run on"] == f"c[1-{NODES}]"
    assert of_flurm["programs"] == {"resume": f"c[1-{NODES}]", "suspend": f"c[1-2,4-{NODES}]"}

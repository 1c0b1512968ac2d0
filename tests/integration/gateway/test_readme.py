"""The README's GPU lab is built and used as written, from three new machines and a laptop."""

import re

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.laptop import USER, add_laptop, needs_firewall
from tests.support.hosts.named_users import check_as, install_accounts
from tests.support.hosts.network import JoinCommands, Network, needs_hosts
from tests.support.hosts.project import LINK_PYTHON, Project
from tests.support.transcripts import read_section
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall]
STEPS = re.findall(r"(?m)^\w+@(\w+)[#$] (.*)", read_section("README.md", "A GPU lab"))
TRAIN = """
    import argparse, getpass, json, os, pathlib

    parser = argparse.ArgumentParser()
    parser.add_argument("--lr", type=float, default=1e-3)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    os.makedirs("results", exist_ok=True)
    pathlib.Path("results/model").write_text(f"{getpass.getuser()} on GPU {os.environ['CUDA_VISIBLE_DEVICES']}")
    pathlib.Path("metrics.json").write_text(json.dumps({"loss": args.seed - args.lr}))
"""


def build_cluster(network):
    """Run the administrator's commands on new machines, and return the first machine."""
    hosts, pasted = {}, {}
    for name, command in STEPS:
        if name == "laptop":
            continue
        if name not in hosts:
            hosts[name] = network.add(name)
            install_accounts(hosts[name])
            install_gpus(hosts[name], 0)
            hosts[name].check(LINK_PYTHON)
        output = hosts[name].check(f"{WITH_LIBRARIES} {pasted.get(command, command)}")
        if command.startswith("flurm init"):
            pasted["flurm join TOKEN"] = JoinCommands.parse(output).node
    return hosts["one"]


@in_lab("README.md#a-gpu-lab")
def test_new_user_trains_fetches_and_sweeps_from_a_laptop():
    with Network(has_slurm=False) as network:
        host = build_cluster(network)
        code = check_as(host, "carol", "flurm login --laptop").split()[-1]
        project = Project(add_laptop(network), "project", USER)
        project.write("train.py", TRAIN)
        *commands, show_results = (command for name, command in STEPS if name == "laptop")

        for command in commands:
            project.check(command.replace("CODE", code))
        project.check("flurm wait 2")

        assert project.check("cat results/model") == "carol on GPU 0"
        _, *rows = project.check(show_results).splitlines()
        assert [row.split()[0] for row in rows] == ["2_1", "2_4", "2_2", "2_5", "2_3", "2_6"]

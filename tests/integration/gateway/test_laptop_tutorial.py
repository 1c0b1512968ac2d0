"""The laptop tutorial runs as written, on three controllers and two nodes that share no files with the laptop."""

import re

import pytest

from tests.support.conda import needs_micromamba
from tests.support.hosts import sessions
from tests.support.hosts.laptop import USER, add_laptop, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.transcripts import read_section
from tests.support.waiting import wait_until
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, needs_micromamba, sessions.needs_ssh]
STEP = re.compile(r"^(\w+)@(\w+)[#$] (.*)\n((?:(?!\w+@|```).*\n)*)", re.M)
CELL = 'import os; print(os.getuid(), os.environ["CUDA_VISIBLE_DEVICES"], os.path.exists("train.py"))'


def follow_steps(steps, hosts):
    pasted = {}
    for user, name, command, shown in steps:
        directory = "cd project; " if name == "laptop" else ""
        output = hosts[name].check(f"{directory}{pasted.get(command, command)}", user)
        assert set(shown.splitlines()) <= set(output.replace("node2", "node1").splitlines()), output
        if command == "flurm login --laptop":
            pasted[re.sub(r"--code \S+", "--code CODE", output.strip())] = output.strip()


@in_lab("docs/user-guide/laptop.md")
@pytest.mark.timeout(900)
def test_tutorial_works_and_its_notebook_outlives_a_controller():
    text = read_section("docs/user-guide/laptop.md", "Tutorial")
    *steps, (_, _, start_jupyter, shown) = STEP.findall(text)
    openssh, jupyter = sessions.find_openssh(), sessions.find_jupyter()
    with Network(openssh, jupyter, has_slurm=False) as network:
        lab, laptop = SeparateHomes(network, gpus=1), add_laptop(network)
        for node in lab.nodes:
            sessions.install_programs(node, openssh, jupyter)
        laptop.check("mkdir project", USER)
        laptop.path(f"/mnt/{USER}/project/train.py").write_text(re.search(r"```python\n(.*?)```", text, re.S)[1])

        follow_steps(steps, {host.name: host for host in network.hosts})
        assert laptop.check("cat project/copy.txt", USER) == "0.25\n"

        with sessions.in_background(laptop, USER, f"cd project; exec {start_jupyter}") as command:
            url = command.wait_for(re.escape(shown).replace("TOKEN", r"\w+")).split()[-1]
            assert sessions.run_notebook_cell(laptop, USER, url, CELL) == "1001 0 True\n"

            lab.controllers[0].power_off()
            wait_until(lambda: laptop.run("flurm ssh dev true", USER).exit == 0, TIMEOUT_S / 2)
            assert sessions.run_notebook_cell(laptop, USER, url, CELL) == "1001 0 True\n"

        # The laptop was closed. The name now leads to another job with another host key.
        assert laptop.check("ssh -o BatchMode=yes dev.flurm 'echo $SLURM_JOB_ID' 2>&1", USER) == "3\n"
        with sessions.in_background(laptop, USER, "exec flurm forward dev jupyter") as command:
            assert command.wait_for(r"http\S+\n").strip() == url
            assert laptop.check(f"curl -sf '{url.replace('/?', '/api/kernels?')}'", USER).count('"id"') == 2

"""The cluster tutorial runs as written on unequal machines, and a cluster outlives its first controller."""

import re
import time

import pytest

from flurm import tls
from flurm.tls.issuing import DAY_S
from tests.support.faults.training import TORCH_BIN, needs_torch
from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.named_users import check_as, install_accounts
from tests.support.hosts.network import TIMEOUT_S, Host, JoinCommands, Network, needs_hosts
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]
STEP = re.compile(r"^(\w+)@(\w+)[#$] (.*)\n((?:(?!\w+@|```).*\n)*)", re.M)
PROJECT = {
    "train.py": """\
import os
import torch

torch.distributed.init_process_group()
device = f"cuda:{os.environ['LOCAL_RANK']}" if torch.cuda.is_available() else "cpu"
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1).to(device))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for step in range(100):
    inputs = torch.randn(32, 4, device=device)
    optimizer.zero_grad()
    (model(inputs) - inputs.sum(1, keepdim=True)).square().mean().backward()
    optimizer.step()
if torch.distributed.get_rank() == 0:
    print("weights:", [round(weight, 1) for weight in model.module.weight[0].tolist()])
torch.distributed.destroy_process_group()
""",
    "train.sh": """\
#!/bin/bash
#SBATCH --job-name=train
#SBATCH --nodes=2
#SBATCH --exclusive

head=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
srun torchrun --nnodes=2 --nproc-per-node=auto --rdzv-backend=c10d --rdzv-endpoint="$head:29500" train.py
""",
}
TRAIN_COMMAND = "cd project && flurm run --sync --nodelist two,three train.sh"
TRAIN = ("alice", "two", TRAIN_COMMAND, "weights: [1.0, 1.0, 1.0, 1.0]")
"""A last step: the remaining machines train together, and find each other by node name."""
TLS = "/var/lib/flurm/tls"


def check_slurm_clients(host: Host) -> None:
    assert sorted(host.check("srun -N2 hostname", "bob").split()) == ["node1", "node2"]
    assert "before|COMPLETED" in host.check("sacct -XPo jobname,state", "alice").split()


@in_lab("docs/getting-started/cluster.md")
@needs_torch
def test_tutorial_on_machines_with_different_uids():
    text = (ROOT / "docs/getting-started/cluster.md").read_text()
    steps, pasted = [*STEP.findall(text), TRAIN], {}
    with Network(has_slurm=False) as network:
        hosts = {name: network.add(name) for name in dict.fromkeys(step[1] for step in steps)}
        for number, host in enumerate(hosts.values()):
            install_accounts(host, alice=1001 + number, bob=1001 + (number + 1) % 3 + 3 * (number == 3))
            install_gpus(host, 0)
        check_as(hosts["two"], "alice", "mkdir project")
        for name, content in PROJECT.items():
            hosts["two"].path(f"/home/alice/project/{name}").write_text(content)

        for user, name, command, shown in steps:
            if command == "poweroff --force":
                for owner in ("alice", "bob"):
                    output = check_as(hosts[name], owner, "srun -N3 --gpus-per-node 1 sh -c 'whoami; id -u'").split()
                    assert output.count(owner) == 3 and len(set(output)) == 4
                hosts[name].power_off()
                continue
            script = f"export {WITH_LIBRARIES} PATH=$PATH:{TORCH_BIN}; {pasted.get(command, command)} 2>&1"
            output = hosts[name].check(script) if user == "root" else check_as(hosts[name], user, script)
            assert set(shown.splitlines()) <= set(output.splitlines()), output
            if command.startswith("flurm init"):
                pasted["flurm join TOKEN"] = JoinCommands.parse(output).node
            elif "token create" in command:
                pasted["flurm join NEW_TOKEN"] = f"flurm join {output.strip()}"


def replace_first_controller(network: Network) -> dict[str, Host]:
    """Build a cluster with dedicated controllers, lose ctl1 and add ctl4."""
    hosts = {name: network.add(name) for name in ("ctl1", "node1", "node2", "ctl2", "ctl3", "ctl4")}
    for host in hosts.values():
        host.check("mount -t tmpfs tmpfs /mnt/alice; chown alice /mnt/alice")  # Her home directories are separate.
    join = hosts["ctl1"].init()
    for name in ("node1", "node2", "ctl2", "ctl3"):
        hosts[name].check(join.node if name.startswith("node") else join.controller)
    hosts["node1"].check("flurm srun -N2 -J before true", "alice")
    hosts.pop("ctl1").power_off()
    check_slurm_clients(hosts["node1"])
    hosts["ctl2"].check("flurm cluster remove ctl1")
    hosts["ctl4"].check(f"flurm join {hosts['ctl2'].check('flurm nodes token create --role controller')}")
    return hosts


def days_left(host: Host) -> float:
    return (tls.describe(host.path(f"{TLS}/cert.pem")).until_s - time.time()) / DAY_S


def test_dedicated_controllers_outlive_the_first_one():
    with Network() as network:
        hosts = replace_first_controller(network)
        for host in hosts.values():
            conf = host.path("/var/lib/flurm/slurm.conf")
            wait_until(lambda conf=conf: "ctl4" in conf.read_text() and "ctl1" not in conf.read_text(), TIMEOUT_S)
            check_slurm_clients(host)
        job = hosts["ctl4"].check("sbatch -W --parsable -N2 --wrap 'srun pwd'", "alice")
        assert hosts["ctl4"].check(f"flurm logs {job}", "alice").splitlines() == ["/mnt/alice"] * 2
        assert hosts["ctl4"].check("ls", "alice") == ""

        # One certificate is about to expire, and another expires while its controller is stopped.
        running, stopped = hosts["ctl2"], hosts["ctl3"]
        running.check(f"flurm cert renew --ca {TLS} --days 1")
        wait_until(lambda: days_left(running) > 360, TIMEOUT_S)
        stopped.check("flurm stop")
        authority = tls.read_authority(stopped.path(TLS))
        expired = tls.issue(authority, "ctl3", now_s=time.time() - 9 * DAY_S, days=1)
        stopped.path(f"{TLS}/cert.pem").write_bytes(expired.certificate)
        stopped.path(f"{TLS}/key.pem").write_bytes(expired.key)
        stopped.init()
        assert days_left(stopped) > 360
        assert "two controllers tolerate no failure" in hosts["ctl4"].check("flurm leave 2>&1")
        check_slurm_clients(hosts["node2"])  # The majority now needs both renewed certificates.

"""The job of examples/training loses its machine for good, in a lab whose hosts share no files.

It saves in the least careful way: the model and the optimizer are separate files, and both are overwritten in place.
"""

import random
import re
import sys
import time

import pytest

from tests.support.faults.training import EXAMPLE, TORCH_BIN, needs_torch
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_torch, pytest.mark.timeout(900)]
STEPS, INTERVAL, FIRST_COPIED_STEP = 300, 60, 120
CARELESS = """
    import time, torch, example

    def save(state, path):
        weights = {"step": state["step"], "model": state["model"], "ballast": torch.full([5 << 20], state["step"] / 1)}
        optimizer = {"step": state["step"], "optimizer": state["optimizer"]}
        for name, part in (("model.pt", weights), ("optimizer.pt", optimizer)):
            torch.save(part, "/dev/shm/part")
            data = open("/dev/shm/part", "rb").read()
            with path.with_name(name).open("wb", buffering=0) as file:
                file.write(data[: len(data) // 2])
                open(f"/dev/shm/saving-{state['step']}", "w").close()
                time.sleep(0.5)
                file.write(data[len(data) // 2 :])

    def load(path):
        shared = [None]
        if torch.distributed.get_rank() == 0 and path.with_name("model.pt").exists():
            model, optimizer = (torch.load(path.with_name(name)) for name in ("model.pt", "optimizer.pt"))
            assert model["step"] == optimizer["step"] and model.pop("ballast").eq(model["step"]).all()
            shared = [model | optimizer]
        torch.distributed.broadcast_object_list(shared)
        return shared[0]

    example.save_checkpoint, example.load_checkpoint = save, load
    example.main()
"""


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


@pytest.fixture(scope="module")
def project(lab):
    project = lab.project("training")
    project.check(f"cp {EXAMPLE}/train.sh .; cp {EXAMPLE}/train.py example.py")
    project.write("train.py", CARELESS)
    return project


def submit(project, nodes, interval=INTERVAL):
    arguments = f"--sync --nodes {nodes} --retries 2 train.sh --steps {STEPS} --checkpoint-interval {interval}"
    return project.check(f"PATH=$PATH:{TORCH_BIN} flurm submit --parsable {arguments}").strip()


def finish(project, job):
    """Wait for a job to succeed, and return its output."""
    status, output = project.run(f"flurm wait {job}").exit, project.run(f"flurm logs {job}")
    assert (status, output.exit) == (0, 0), output.stdout + output.stderr
    project.run(f"flurm clean {job}")
    return output.stdout


def checksum_in(output):
    return re.search("finished with checksum (.*)", output)[1]


@pytest.fixture(scope="module")
def undisturbed(project):
    """The checksum of the final weights, by the number of nodes."""
    return {nodes: checksum_in(finish(project, submit(project, nodes, STEPS))) for nodes in (1, 2)}


def chunks_on(holder, job):
    return {path.name for path in holder.path(STORE).glob(f"job-{job}-*/blobs/*") if "." not in path.name}


@pytest.mark.parametrize("seed", range(10))
def test_training_resumes_from_a_whole_checkpoint(lab, project, undisturbed, seed):
    rng, nodes, moment = random.Random(seed), 1 + seed % 2, ("save", "copy", "any")[seed % 3]
    step = rng.choice(range(FIRST_COPIED_STEP + INTERVAL, STEPS, INTERVAL))
    lab.power_on()
    for node in lab.nodes:  # A copy then takes more than a second.
        node.check("rm -f /dev/shm/saving-*; tc qdisc replace dev eth0 root tbf rate 100mbit burst 256k latency 200ms")
    job = submit(project, nodes)
    lab.wait_for(f"flurm squeue -hj {job} -o %T", "RUNNING")
    hosts = [
        lab.node(name)
        for name in project.check(f"flurm scontrol show hostnames $(flurm squeue -hj {job} -o %N)").split()
    ]
    victim = hosts[-1] if moment == "any" else hosts[0]
    holder = lab.nodes[(lab.nodes.index(hosts[0]) + 1) % 3]

    wait_until(hosts[0].path(f"/dev/shm/saving-{step}").exists, TIMEOUT_S)
    if moment == "copy":
        earlier = chunks_on(holder, job)
        wait_until(lambda: chunks_on(holder, job) - earlier, TIMEOUT_S)
    time.sleep(rng.uniform(0, 5 if moment == "any" else 0.6))
    lab.power_off(victim.name)

    output = finish(project, job)
    starts = [int(step) for step in re.findall(r"run \d+ starts after step (\d+)", output)]
    print(f"{nodes} nodes, {victim.name} lost at {moment} after step {step}, resumed after {starts}", file=sys.stderr)
    assert len(starts) == 2 and starts[0] == 0 and starts[1] in range(INTERVAL, STEPS, INTERVAL)
    assert "run 0 saved step" in output
    assert checksum_in(output) == undisturbed[nodes]

"""Generated resource requests on four different nodes, and the allocations that real Slurm gives them.

Each request is an `salloc` that runs one `srun`. The first half run on idle nodes and the second half alongside
`BACKGROUND_JOBS`. A result lists the cores, memory and GPUs of each node from `scontrol -d show job`, and each task's
node and GPUs.

Running this module with the argument `RELEASE` records `golden/table.RELEASE` from real Slurm.
"""

import random
import re
import sys
from pathlib import Path

from protocol.hostlist import expand
from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.support.scheduling.scenario import REAL_SLURM
from tests.support.slurm.slurm_conf import NODES

SCENARIO_DIR = Path(__file__).parents[2] / "data/scenarios/resources"
COUNT = 240
SITE_CONF = tuple((SCENARIO_DIR / "site.conf").read_text().splitlines())
BACKGROUND_JOBS = ("-w n1 -n 1 --gres gpu:1", "-w n2 -n 1 -c 2 --gres gpu:v100:1", "-w n3 -n 2", "-w n4 -n 1")
_INSPECT_SCRIPT = r"""
scontrol -d show job $SLURM_JOB_ID | sed -n 's/^ *Nodes=//p'
srun -I sh -c 'echo $SLURM_PROCID $SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES' | sort -n | cut -d ' ' -f 2 | xargs echo tasks
"""
_NOISE = re.compile(r"srun: cluster configuration lacks.*\n|,gpu:\w+:0\(IDX:\)|gpu:\w+:0\(IDX:\),")
_SALLOC_TEMPLATE = "salloc -Q -I -J tried {} sh look 2>&1; while squeue -hn tried | grep -q .; do sleep 0.02; done"


def generate_requests() -> list[str]:
    """Return a deterministic list of distinct salloc option strings."""
    rng, unique = random.Random(19), {}
    while len(unique) < COUNT:
        unique[" ".join(_random_gpu_request(rng) if len(unique) % 3 else _random_cpu_request(rng)).strip()] = None
    return list(unique)


def _random_task_options(rng: random.Random) -> str:
    n = rng.randint(1, 4)
    return rng.choice([f"-n {n}", f"-n {n}", f"-N 1 -n {n}", f"-N 2 -n {n + 1}", f"-N 2 --ntasks-per-node {n}"])


def _random_cpu_request(rng: random.Random) -> list[str]:
    layouts = (
        "-m block:block", "-m block:cyclic", "-m cyclic", "--hint nomultithread", "--threads-per-core 1",
        "--ntasks-per-core 1", "--ntasks-per-socket 2", "--exclusive", "--mem-per-cpu 300", "--mem 2000",
    )  # fmt: skip
    optional = [f"-c {rng.randint(2, 3)}", rng.choice(layouts), f"-w n{rng.choice('12244')}"]
    return [_random_task_options(rng), *(option for option in optional if rng.random() < 0.6)]


def _random_gpu_request(rng: random.Random) -> list[str]:
    gpu_type, n = rng.choice(["", "", "a100:", "v100:"]), rng.choice([1, 1, 2, 2, 3])
    variants = (
        f"--gres gpu:{gpu_type}{n}", f"--gres gpu:{gpu_type}{n} {_random_task_options(rng)}",
        f"--gpus-per-node {gpu_type}{n} {_random_task_options(rng)}",
        f"--gpus {gpu_type}{rng.randint(1, 6)}", f"--gpus {gpu_type}{n + 1} {_random_task_options(rng)}",
        f"--gpus-per-task {gpu_type}{min(n, 2)} {_random_task_options(rng)}",
        f"--gpus-per-task {gpu_type}1 {_random_task_options(rng)}",
        f"--gpus-per-socket {gpu_type}{min(n, 2)} --sockets-per-node {rng.randint(1, 2)} -n 2",
        f"--gpus {gpu_type}{n} --ntasks-per-gpu {rng.randint(1, 2)}",
    )  # fmt: skip
    optional = [
        rng.choice(["-c 2", "--cpus-per-gpu 2"]), "--mem-per-gpu 500", "-w n2",
        rng.choice(["--gres-flags enforce-binding", "--gres-flags disable-binding", "--exclusive"]),
    ]  # fmt: skip
    return [rng.choice(variants), *(option for option in optional if rng.random() < 0.25)]


def run_requests(daemons: Deployment, release: str) -> dict[str, str]:
    """Run every request on a new cluster and return the allocation or error by request."""
    results = {}
    with AccountingSandbox(daemons, release, SITE_CONF, NODES) as cluster:
        cluster.write("/mnt/root/look", _INSPECT_SCRIPT)
        for number, request in enumerate(generate_requests()):
            for line in BACKGROUND_JOBS if number == COUNT // 2 else ():
                cluster.check_output(f"salloc --no-shell -t 60 {line}")
            lines = _NOISE.sub("", cluster.try_run(_SALLOC_TEMPLATE.format(request)).stdout).splitlines()
            results[request] = " | ".join(line.rpartition(": ")[2] if "error" in line else line for line in lines)
    return {request: _expand_node_ranges(text) for request, text in results.items()}


def _expand_node_ranges(text: str) -> str:
    return re.sub(r"(n\[\S+) ([^|]*\| )", lambda match: "".join(f"{n} {match[2]}" for n in expand(match[1])), text)


def load_recorded(release: str) -> dict[str, str]:
    """Return the results recorded from real Slurm, by request."""
    return dict(line.split(" => ") for line in (SCENARIO_DIR / "golden" / f"table.{release}").read_text().splitlines())


if __name__ == "__main__":
    got = run_requests(REAL_SLURM, sys.argv[1])
    (SCENARIO_DIR / "golden" / f"table.{sys.argv[1]}").write_text("".join(f"{k} => {v}\n" for k, v in got.items()))

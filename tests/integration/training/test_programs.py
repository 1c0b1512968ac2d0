"""Real distributed programs run from ordinary batch scripts on a joined cluster that has neither Slurm nor DNS."""

import re
import sys
from pathlib import Path

import pytest

from tests.support.faults.training import TORCH_BIN, needs_torch
from tests.support.hosts.lab import Lab
from tests.support.hosts.network import Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
PROGRAMS_BIN = Path(sys.prefix, "programs", "bin")
needs_programs = pytest.mark.skipif(
    not (PROGRAMS_BIN / "ray").exists(), reason="`make thorough PART=training` installs Ray and Snakemake"
)


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        lab = Lab(network)
        for name in ("node1", "node2"):
            lab.add_node(name, cpus=4, memory_mib=8000, gpus=2)
        yield lab


def write(lab, name, text):
    lab.controller.path(f"/mnt/alice/{name}").write_text(text)


ALL_REDUCE = """\
import os, socket, torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.tensor(dist.get_rank() + 1)
dist.all_reduce(total)
os.write(1, f"result {socket.gethostname()} {total.item()}\\n".encode())
dist.destroy_process_group()
"""
TORCHRUN = f"""\
#!/bin/bash
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --gpus-per-node=2
PATH={TORCH_BIN}:$PATH
nodes=($(scontrol show hostnames "$SLURM_JOB_NODELIST"))
head_ip=$(srun --nodes=1 --ntasks=1 -w "${{nodes[0]}}" hostname --ip-address)
srun torchrun --nnodes 2 --nproc_per_node "$SLURM_GPUS_ON_NODE" --rdzv_id $RANDOM --rdzv_backend c10d \\
    --rdzv_endpoint "$head_ip:29500" all_reduce.py
"""


@needs_torch
def test_torchrun(lab):
    write(lab, "all_reduce.py", ALL_REDUCE)
    assert sorted(re.findall("result (.*)", lab.run_batch(TORCHRUN))) == ["node1 10"] * 2 + ["node2 10"] * 2


GATHER = """\
import socket
from accelerate import Accelerator
from accelerate.utils import gather_object
accelerator = Accelerator(cpu=True)
accelerator.print("result", *gather_object([socket.gethostname()]))
accelerator.end_training()
"""
ACCELERATE = f"""\
#!/bin/bash
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=2
PATH={TORCH_BIN}:$PATH
export head=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
srun bash -c 'accelerate launch --multi_gpu --num_machines $SLURM_NNODES --num_processes $SLURM_NNODES \\
    --machine_rank $SLURM_NODEID --main_process_ip $head --main_process_port 29501 gather.py'
"""


@needs_torch
def test_accelerate(lab):
    write(lab, "gather.py", GATHER)
    assert re.findall("result (.*)", lab.run_batch(ACCELERATE)) == ["node1 node2"] * 2


RAY_DRIVER = """\
import socket, time, ray
ray.init(address="auto")
while ray.cluster_resources().get("GPU", 0) < 4:
    time.sleep(0.5)
@ray.remote(num_gpus=2)
class Worker:
    def host(self):
        return socket.gethostname()
workers = [Worker.remote(), Worker.remote()]
print("result", *sorted(ray.get([worker.host.remote() for worker in workers])), ray.cluster_resources()["CPU"])
"""
RAY = f"""\
#!/bin/bash
#SBATCH --nodes=2
#SBATCH --tasks-per-node=1
#SBATCH --gpus-per-task=2
export PATH={PROGRAMS_BIN}:$PATH RAY_USAGE_STATS_ENABLED=0
nodes=($(scontrol show hostnames "$SLURM_JOB_NODELIST"))
head_ip=$(srun --nodes=1 --ntasks=1 -w "${{nodes[0]}}" hostname --ip-address)
export RAY_ADDRESS=$head_ip:6379
ray get-auth-token --generate > /dev/null
size="--num-cpus $SLURM_CPUS_ON_NODE --num-gpus $SLURM_GPUS_PER_TASK --object-store-memory 100000000"
srun --nodes=1 --ntasks=1 -w "${{nodes[0]}}" ray start --head --node-ip-address="$head_ip" --port=6379 $size --block &
until grep -q "runtime started" job.out; do kill -0 $! || exit; sleep 1; done
srun --nodes=1 --ntasks=1 -w "${{nodes[1]}}" ray start --address "$RAY_ADDRESS" $size --block &
srun --overlap --nodes=1 --ntasks=1 -w "${{nodes[0]}}" python -u driver.py
"""


@needs_programs
def test_ray_head_and_worker(lab):
    write(lab, "driver.py", RAY_DRIVER)
    assert re.findall("result (.*)", lab.run_batch(RAY)) == ["node1 node2 6.0"]  # One core of each stays free.


SNAKEFILE = """\
rule report:
    input: "prepared.txt"
    output: "report.txt"
    resources: gpu=1, runtime=5
    shell: "(cat {input}; echo GPU $CUDA_VISIBLE_DEVICES) > {output}"

rule prepare:
    output: "prepared.txt"
    threads: 2
    resources: mem_mb=500, runtime=5
    shell: "echo CPUs $SLURM_CPUS_PER_TASK > {output}"
"""
SNAKEMAKE = f"""\
#!/bin/bash
#SBATCH --job-name=workflow
PATH={PROGRAMS_BIN}:$PATH
snakemake --executor slurm --jobs 2 --default-resources --slurm-init-seconds-before-status-checks 2
"""


@needs_programs
def test_snakemake_submits_its_rules_as_jobs(lab):
    write(lab, "Snakefile", SNAKEFILE)
    assert lab.run_batch(SNAKEMAKE).count("has been submitted with SLURM jobid") == 2
    assert lab.controller.check("cat report.txt", "alice") == "CPUs 2\nGPU 0\n"

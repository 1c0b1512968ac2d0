"""Sweeps, their results and parts of GPUs, from a laptop, on a joined cluster with default settings."""

import json

import pytest

from tests.support.hosts import laptop_lab
from tests.support.hosts.gpus import LIBRARIES
from tests.support.hosts.laptop import needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(600)]
laptop, project = laptop_lab.laptop, laptop_lab.project

TRAIN = """
case $1 in
fail) exit 3;;
broken) echo '{' > metrics.json;;
*) echo "{\\"loss\\": $1, \\"part\\": \\"$FLURM_GPU_FRACTION\\"}" > metrics.json;;
esac
"""
ASK_NODE = """
import sys
from flurm.client.connection import client_from_config
from flurm.client.sweeps.metrics import NodeFiles, ReadJobFiles
print(NodeFiles(client_from_config(), "node1").ask(ReadJobFiles(sys.argv[1:], "metrics.json"))[0].error)
"""


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        lab = SeparateHomes(network, controllers=1, gpus=1)
        lab.controllers[0].check("flurm remote enable")
        for node in lab.nodes:
            node.check(f"chmod 777 {LIBRARIES}")
        yield lab


def sweep(project, arguments):
    project.write("train.sh", TRAIN)
    job = project.check(f"flurm sweep --parsable {arguments}").strip()
    project.run(f"flurm wait {job}")
    return job


def test_results_compare_the_tasks_and_retry_keeps_their_parameters(project):
    project.write("metrics.json", '{"loss": -1}')
    job = sweep(project, "--gpus 0.25 --grid x=0.5,fail,0.25,broken sh train.sh {x}")
    assert project.check(f"flurm results {job} --sort loss --csv").splitlines() == [
        "task,x,state,loss,part,note",
        f"{job}_3,0.25,COMPLETED,0.25,0.25,",
        f"{job}_1,0.5,COMPLETED,0.5,0.25,",
        f"{job}_2,fail,FAILED,,,no metrics.json",
        f"{job}_4,broken,COMPLETED,,,metrics.json is not valid JSON",
    ]
    again = project.check(f"flurm retry --parsable {job}").strip()
    project.run(f"flurm wait {again}")
    assert project.check(f"flurm results {again}").split()[4:7] == [f"{again}_2", "fail", "FAILED"]


def test_results_appear_while_a_python_sweep_runs(lab, project):
    project.write("train.sh", TRAIN + "sleep 999")
    call = 'flurm.sweep(["sh", "train.sh", "{x}"], {"x": [1, 2]}, max_running=1, gpu_mem="10G")'
    job = project.check(f"python -c 'import flurm; print({call}.id)'").strip()
    rows = json.loads(lab.wait_for_output(project.host, f"flurm results {job} --json", "loss", project.user))
    project.check(f"flurm cancel {job}")
    assert [(row["state"], row["metrics"]) for row in rows] == [
        ("RUNNING", {"loss": 1, "part": "0.25"}),
        ("PENDING", {}),
    ]


def test_tasks_from_a_host_have_their_own_directories_which_others_cannot_read(lab):
    project = Project(lab.controllers[0], "on_host")
    project.write("runs.csv", "x,label\n1,first\n2,second")
    job = sweep(project, "-w node1 --csv runs.csv sh train.sh {x}")
    assert [row["metrics"]["loss"] for row in json.loads(project.check(f"flurm results {job} --json"))] == [1, 2]
    assert "belongs to another user" in project.host.run(f"flurm results {job}", "bob").stderr
    name = project.check(f"flurm clean | grep -o -m1 'job-{job}_1-.*'").strip()
    errors = [project.host.check(f"python - {name} <<'END'{ASK_NODE}END", user) for user in ("alice", "bob")]
    assert errors == ["0\n", "-1\n"]


def test_new_cluster_takes_100000_tasks_and_names_its_limit(project):
    arguments = "--hold --grid a=$(seq -s, 100) --grid b=$(seq -s, {}) echo {{a}} {{b}}"
    project.check(f"flurm cancel $(flurm sweep --parsable {arguments.format(1000)})")
    assert "below 100001 (max_array_size)" in project.run(f"flurm sweep {arguments.format(1001)}").stderr


@pytest.mark.parametrize("option", ["--gpus 0.25", "--gpu-mem 10G"])
def test_step_gets_the_part_of_its_job(lab, option):
    show = "printenv FLURM_GPU_FRACTION CUDA_VISIBLE_DEVICES"
    assert lab.nodes[0].check(f"flurm srun {option} {show}", "alice") == "0.25\n0\n"
    assert lab.nodes[0].check(f"flurm run {option} flurm srun {show}", "alice") == "0.25\n0\n"


def test_job_that_overdraws_a_shared_gpu_is_ended(lab, project):
    hold = "'echo $$ $(({} << 30)) 50 >> " + LIBRARIES + "/processes.0; echo up; sleep 999'"
    modest = project.submit("-w node1 --gpus 0.5 " + hold.format(5))
    lab.wait_for_output(project.host, f"flurm logs {modest}", "up", project.user)
    assert f"{modest}(0.5)" in project.check("flurm gpus")
    greedy = project.submit("-w node1 --gpus 0.25 " + hold.format(30))
    wait_until(lambda: project.check("flurm squeue -ho %i").split() == [modest], TIMEOUT_S)
    assert "exceeded its part of a GPU" in project.check(f"flurm why {greedy}")
    assert "used 30720 MiB of shared GPU 0" in project.check(f"flurm show {greedy}").replace("_", " ")
    project.check(f"flurm cancel {modest}")

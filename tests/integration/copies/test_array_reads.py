"""Commands that read from each task of an array do so in batches, also from a laptop and while a node is off."""

import json

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(900)]
TASKS = range(1, 9)
TRAIN = """
#!/bin/sh
seq 100; echo task $SLURM_ARRAY_TASK_ID; echo '{"n": '$SLURM_ARRAY_TASK_ID'}' > metrics.json
"""
COUNTING = """
import atexit, sys, flurm
from flurm.client.steps.node_client import NodeClient
request, sent = NodeClient.request, []
NodeClient.request = lambda *arguments: sent.append(1) or request(*arguments)
atexit.register(lambda: print(len(sent), file=sys.stderr))
if sys.argv[1] == "python":
    print(*(task.output() for task in flurm.job(sys.argv[2]).tasks()), sep="", end="")
else:
    from flurm.cli.group import group
    group(sys.argv[1:])
"""
BATCH = """
import sys, msgspec
from flurm.client.connection import client_from_config
from flurm.client.cp.node_files import NodeFiles
from protocol.read_batch import Item, ReadBatch
item = Item(f"/dev/null/flurm-output/{sys.argv[1]}/stdout/0")
print(bool(msgspec.msgpack.decode(NodeFiles(client_from_config(), "node1").ask(ReadBatch([item])))[0][2]))
"""


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        lab = ThreeNodes(network)
        lab.controller.check("flurm remote enable")
        yield lab


@pytest.fixture(scope="module")
def projects(lab):
    log_in(laptop := add_laptop(lab.network), lab.controller, "alice")
    return lab.project("arrays"), Project(laptop, "arrays", USER)


@pytest.fixture(scope="module")
def job(lab, projects):
    def has_final_copies():
        store = lab.node("node2").path(STORE)
        heads = [json.loads(path.read_text())["labels"] for path in store.glob(f"job-{job}_*/head")]
        heads += [json.loads(path.read_text()) for path in store.glob("_output/*.node1.stdout.json")]
        return sum(bool(head.get("is_final")) for head in heads) == 2 * len(TASKS)

    projects[1].write("train.sh", TRAIN)
    job = projects[1].submit(f"--nodelist node1 --array 1-{len(TASKS)} train.sh")
    projects[1].check(f"flurm wait {job}")
    wait_until(has_final_copies, TIMEOUT_S)
    return job


def run_counting(project, arguments):
    """Return the output of a command and the number of its requests to nodes."""
    result = project.run(f"python - {arguments} <<'END'{COUNTING}END")
    assert result.exit == 0, result.stderr
    return result.stdout, int(result.stderr.split()[-1])


def check_reads(project, job, max_requests):
    numbers = "".join(f"{n}\n" for n in range(1, 101))
    outputs, copy = "".join(f"{numbers}task {n}\n" for n in TASKS), f"cp {job}:metrics.json all"
    project.check("rm -rf all")
    expected = [(f"logs {job}", outputs), (f"logs -n 1 {job}", "".join(f"task {n}\n" for n in TASKS))]
    for arguments, text in (*expected, (f"python {job}", outputs), (copy, ""), (copy, "")):
        output, count = run_counting(project, arguments)
        # The first task of a Python program, and the manifest for a repeated copy, are read alone.
        assert output == text and count <= max_requests + 4, arguments
    assert project.check("cat all/*/metrics.json").split()[1::2] == [f"{n}}}" for n in TASKS]
    output, count = run_counting(project, f"results --json {job}")
    assert [row["metrics"] for row in json.loads(output)] == [{"n": n} for n in TASKS]
    assert count <= 2 * max_requests + 2  # It also looks for metrics.jsonl.


def test_only_the_owner_gets_output_in_a_batch(lab, projects, job):
    log_in(other := add_laptop(lab.network, "other"), lab.controller, "bob")
    callers = (lab.controller, "alice"), (projects[1].host, USER), (lab.controller, "bob"), (other, USER)
    answers = [host.check(f"python - {job} <<'END'{BATCH}END", user).strip() for host, user in callers]
    assert answers == ["True", "True", "False", "False"]


def test_tasks_are_read_with_few_requests(projects, job):
    for project in projects:
        check_reads(project, job, 1)


def test_copies_of_tasks_are_read_with_few_requests(lab, projects, job):
    lab.power_off("node1")
    for project in projects:
        check_reads(project, job, 6)

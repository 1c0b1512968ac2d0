"""What programs that ask again and again read of our commands, above all where nothing is found."""

import json

import pytest

from flurm.bridge.shown.partitions import partition_info
from flurm.client.errors import CommandError, Refused
from flurm.client.scontrol import command as scontrol
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState, MessageType, NodeState
from protocol.errno import Errno
from tests.client.test_sbatch import Submissions
from tests.scheduling.site import Site

NODES = [
    wire.NodeInfo(name=name, node_hostname=host, node_state=NodeState.IDLE, cpus=1)
    for name, host in (("n1", "here"), ("n2", "there"), ("n3", "there"))
]
JOBS = [
    wire.JobInfo(job_id=number, user_id=number, nodes=f"n{number}", job_state=state, array_task_id=NO_VAL)
    for number, state in enumerate((JobState.RUNNING, JobState.RUNNING, JobState.COMPLETE), 1)
]


class ThreeJobs(Submissions):
    """One on each node, of which the last has ended; none has steps."""

    def ask(self, msg_type, record=None, **_):
        if msg_type == MessageType.REQUEST_JOB_STEP_INFO and record.step_id.job_id > len(JOBS):
            raise Refused(Errno.ESLURM_INVALID_JOB_ID)
        return {
            MessageType.REQUEST_PARTITION_INFO: wire.PartitionInfoResponse(
                partition_array=[wire.PartitionInfo(name="debug", nodes="n[1-3]")]
            ),
            MessageType.REQUEST_NODE_INFO: wire.NodeInfoResponse(node_array=NODES),
            MessageType.REQUEST_JOB_INFO: wire.JobInfoResponse(jobs=JOBS),
            MessageType.REQUEST_JOB_STEP_INFO: wire.StepInfoResponse(),
        }[msg_type]


@pytest.fixture
def typed(capsys, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "here.example.org")
    return lambda command, words: (command.run(["--local", *words.split()], ThreeJobs), capsys.readouterr().out)


@pytest.mark.parametrize(
    ("form", "printed"), [("-o%N", ""), ("-o%D", ""), ("-Oavailable", ""), ("-o%R,%D", "debug,0\n")]
)
def test_no_nodes_make_a_line_only_beside_the_name_of_a_partition(typed, form, printed):
    assert typed(sinfo, f"-h -t down {form}") == (0, printed)


@pytest.mark.parametrize(("nodes", "jobs"), [("localhost", "1\n"), ("there", "2\n3\n"), ("n3,here", "1\n3\n")])
def test_an_epilog_finds_the_jobs_of_its_host(typed, nodes, jobs):
    assert typed(squeue, f"-h -o%A -Si -tall -w {nodes}") == (0, jobs)


def test_a_host_that_is_no_node_is_refused(typed):
    with pytest.raises(CommandError, match="Invalid node name nowhere"):
        typed(squeue, "-w n1,nowhere")


@pytest.mark.parametrize("words", ["-s -j 99", "-s 99.0"])
def test_a_forgotten_job_has_no_steps(typed, words):
    assert typed(squeue, f"-h {words}") == (0, "")


def test_a_step_that_has_ended_is_a_failure_to_scontrol(typed):
    assert typed(scontrol, "show step 1.0") == (1, "Job step 1.0 not found\n")


@pytest.mark.parametrize(
    ("words", "ids"), [("", [1, 2, 3]), ("-j 2", [2]), ("-j 3", [3]), ("-j 99", []), ("-t R", [1, 2]), ("-w n2", [2])]
)
def test_a_document_has_the_jobs_that_are_asked_for(typed, words, ids):
    assert [job["job_id"] for job in json.loads(typed(squeue, f"--json {words}")[1])["jobs"]] == ids


def test_a_partition_has_the_licenses_that_are_tracked():
    cluster = Site("Licenses=tool:3,cad:1", "AccountingStorageTRES=license/tool", "PartitionName=p Nodes=n1").cluster
    assert partition_info(cluster, cluster.partitions["p"]).tres_fmt_str.endswith("billing=2,license/tool=3")

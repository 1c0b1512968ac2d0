"""Command output that polling tools rely on, especially for empty results."""

import json

import pytest

from flurm.bridge.info.partitions import partition_info
from flurm.client.errors import CommandError, RpcError
from flurm.client.scontrol import command as scontrol
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState, MessageType, NodeState
from protocol.errno import Errno
from tests.support.client.fake_controllers import RecordingController
from tests.support.scheduling.site import SchedulingSite

NODES = [
    wire.NodeInfo(name=name, node_hostname=host, node_state=NodeState.IDLE, cpus=1)
    for name, host in (("n1", "here"), ("n2", "there"), ("n3", "there"))
]
JOBS = [
    wire.JobInfo(job_id=number, user_id=number, nodes=f"n{number}", job_state=state, array_task_id=NO_VAL)
    for number, state in enumerate((JobState.RUNNING, JobState.RUNNING, JobState.COMPLETE), 1)
]


class ThreeJobController(RecordingController):
    """A fake controller with one job on each of three nodes. The last job has ended and none has steps."""

    def request(self, msg_type, record=None, **_):
        if msg_type == MessageType.REQUEST_JOB_STEP_INFO and record.step_id.job_id > len(JOBS):
            raise RpcError(Errno.ESLURM_INVALID_JOB_ID)
        return {
            MessageType.REQUEST_PARTITION_INFO: wire.PartitionInfoResponse(
                partition_array=[wire.PartitionInfo(name="debug", nodes="n[1-3]")]
            ),
            MessageType.REQUEST_NODE_INFO: wire.NodeInfoResponse(node_array=NODES),
            MessageType.REQUEST_JOB_INFO: wire.JobInfoResponse(jobs=JOBS),
            MessageType.REQUEST_JOB_STEP_INFO: wire.StepInfoResponse(),
        }[msg_type]


@pytest.fixture
def run_command(capsys, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "here.example.org")
    return lambda command, args: (command.run(["--local", *args.split()], ThreeJobController), capsys.readouterr().out)


@pytest.mark.parametrize(
    ("format_option", "expected"), [("-o%N", ""), ("-o%D", ""), ("-Oavailable", ""), ("-o%R,%D", "debug,0\n")]
)
def test_sinfo_prints_empty_match_only_with_partition_column(run_command, format_option, expected):
    assert run_command(sinfo, f"-h -t down {format_option}") == (0, expected)


@pytest.mark.parametrize(("nodes", "jobs"), [("localhost", "1\n"), ("there", "2\n3\n"), ("n3,here", "1\n3\n")])
def test_squeue_nodelist_accepts_hostnames(run_command, nodes, jobs):
    assert run_command(squeue, f"-h -o%A -Si -tall -w {nodes}") == (0, jobs)


def test_squeue_rejects_host_that_is_not_a_node(run_command):
    with pytest.raises(CommandError, match="Invalid node name nowhere"):
        run_command(squeue, "-w n1,nowhere")


@pytest.mark.parametrize("args", ["-s -j 99", "-s 99.0"])
def test_purged_job_has_no_steps(run_command, args):
    assert run_command(squeue, f"-h {args}") == (0, "")


def test_scontrol_show_step_fails_for_ended_step(run_command):
    assert run_command(scontrol, "show step 1.0") == (1, "Job step 1.0 not found\n")


@pytest.mark.parametrize(
    ("args", "ids"), [("", [1, 2, 3]), ("-j 2", [2]), ("-j 3", [3]), ("-j 99", []), ("-t R", [1, 2]), ("-w n2", [2])]
)
def test_squeue_json_applies_filters(run_command, args, ids):
    assert [job["job_id"] for job in json.loads(run_command(squeue, f"--json {args}")[1])["jobs"]] == ids


def test_partition_tres_includes_tracked_licenses():
    cluster = SchedulingSite(
        "Licenses=tool:3,cad:1", "AccountingStorageTRES=license/tool", "PartitionName=p Nodes=n1"
    ).cluster
    assert partition_info(cluster, cluster.partitions["p"]).tres_fmt_str.endswith("billing=2,license/tool=3")

"""scontrol in common procedures: shrinking a job, finding hung nodes and excluding nodes from suspend."""

import subprocess
from types import SimpleNamespace

import pytest

from flurm.client.errors import CommandError, RpcError
from flurm.client.scontrol.command import run
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.show_node_partition import format_node
from flurm.client.scontrol.update_node import parse_node_update
from flurm.config.records import Config, NodeConfig
from protocol.constants import INFINITE, NO_VAL, JobState, JobStateFlag, MessageType, NodeState, NodeStateFlag
from protocol.errno import Errno
from protocol.field_constants import UpdateMode
from protocol.messages import (
    Allocation,
    JobArrayError,
    JobArrayErrors,
    JobInfo,
    JobInfoResponse,
    NodeInfo,
    SlurmdStatus,
    SuspendExcUpdate,
)


def stub_controller(response):
    """Return a factory for a controller whose `fetch` returns `response`, or raises it if it is an exception."""

    def fetch(*_):
        if isinstance(response, Exception):
            raise response
        return response

    return lambda: SimpleNamespace(config=Config(cluster_name="c"), request=lambda *_: None, fetch=fetch)


SHRUNK_ALLOCATION = Allocation(job_id=7, node_list="n[1-2]", node_cnt=2, cpus_per_node=[4], cpu_count_reps=[2])


@pytest.fixture
def within_a_job(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_NTASKS", "12")
    return tmp_path


@pytest.mark.parametrize("change", ["NumNodes=2", "NodeList=n[1-2]"])
def test_shrinking_job_writes_resize_scripts(within_a_job, change):
    assert run(["update", "JobId=7", change], stub_controller(SHRUNK_ALLOCATION)) == 0
    script = (
        '. ./slurm_job_7_resize.sh; echo "$SLURM_JOB_NODELIST $SLURM_NNODES $SLURM_JOB_CPUS_PER_NODE $SLURM_NTASKS"'
    )
    assert subprocess.check_output(["sh", "-c", script], text=True) == "n[1-2] 2 4(x2) \n"
    assert 'setenv SLURM_NNODES "2"\n' in (within_a_job / "slurm_job_7_resize.csh").read_text()


def test_no_resize_script_for_other_updates_pending_jobs_or_outside_job(within_a_job, monkeypatch):
    assert run(["update", "JobId=7", "TimeLimit=5"], stub_controller(SHRUNK_ALLOCATION)) == 0
    assert run(["update", "JobId=8", "NumNodes=2"], stub_controller(RpcError(Errno.ESLURM_JOB_PENDING))) == 0
    monkeypatch.delenv("SLURM_JOB_ID")
    assert run(["update", "JobId=7", "NumNodes=2"], stub_controller(SHRUNK_ALLOCATION)) == 0
    assert not list(within_a_job.iterdir())


def test_completing_lists_jobs_with_completing_nodes(capsys):
    ending = JobInfo(job_id=7, job_state=JobState.CANCELLED | JobStateFlag.COMPLETING, nodes="n2")
    running = JobInfo(job_id=8, job_state=JobState.RUNNING, nodes="n1")
    assert run(["completing"], stub_controller(JobInfoResponse(jobs=[ending, running]))) == 0
    assert capsys.readouterr().out == "JobId=7 EndTime=Unknown CompletingTime=00:00:00 Nodes(COMPLETING)=n2 \n"


def test_each_suspend_exclusion_list_is_updated_by_separate_request():
    sent = []
    args = ["update", "SuspendExcNodes+=n[1-2]", "suspendexcp=", "SuspendExcStates-=down"]
    assert run(args, lambda: SimpleNamespace(request=lambda *request: sent.append(request))) == 0
    assert sent == [
        (MessageType.REQUEST_SET_SUSPEND_EXC_NODES, SuspendExcUpdate("n[1-2]", UpdateMode.ADD)),
        (MessageType.REQUEST_SET_SUSPEND_EXC_PARTS, SuspendExcUpdate("", UpdateMode.SET)),
        (MessageType.REQUEST_SET_SUSPEND_EXC_STATES, SuspendExcUpdate("down", UpdateMode.REMOVE)),
    ]


@pytest.mark.parametrize("args", ["SuspendExcNodes", "SuspendExcNodes=n1 NodeName=n2 Weight=2"])
def test_suspend_exclusion_without_value_or_with_other_keys_is_rejected(args):
    with pytest.raises(CommandError, match="not supported"):
        run(["update", *args.split()], lambda: None)


def test_an_error_number_is_explained_without_a_controller(capsys):
    assert run(["errnumstr", "2017"], lambda: None) == 0
    assert capsys.readouterr().out == "Invalid job id specified\n"
    with pytest.raises(CommandError, match="numeric"):
        run(["errnumstr", "12x"], lambda: None)


def requested_time_limits(job, change, *jobs):
    """Run `scontrol update` against `jobs` and return the time limits that it requests."""
    sent, controller = [], stub_controller(JobInfoResponse(jobs=list(jobs)))()
    controller.request = lambda _, record, *rest: sent.append(record.time_limit)
    assert run(["update", f"JobId={job}", change], lambda: controller) == 0
    return sent


@pytest.mark.parametrize(
    ("limit", "change", "message"),
    [
        (45, "TimeLimit-=500", "500 minutes from the 45"),
        (45, "TimeLimit=-45", "45 minutes from"),
        (INFINITE, "TimeLimit-=5", "no time"),
    ],
)
def test_time_limit_decrement_must_be_less_than_limit(limit, change, message):
    with pytest.raises(CommandError, match=message):
        requested_time_limits("7", change, JobInfo(job_id=7, time_limit=limit))


def test_time_limit_increment_applies_to_named_task_or_component():
    tasks = [
        JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xC", time_limit=10),
        JobInfo(job_id=8, array_job_id=7, array_task_id=1, time_limit=600),
    ]
    components = [JobInfo(job_id=7 + n, het_job_id=7, het_job_offset=n, time_limit=10 + 90 * n) for n in (0, 1)]
    assert requested_time_limits("7_1", "TimeLimit+=5", *tasks) == [605]
    assert requested_time_limits("7_[2-3]", "TimeLimit+=5", *tasks) == [15]
    assert requested_time_limits("7+1", "TimeLimit+=5", *components) == [105]
    with pytest.raises(CommandError, match="several time limits"):
        requested_time_limits("7", "TimeLimit+=5", *tasks)


@pytest.mark.parametrize(("reason", "sent"), [('"fan 2"', "fan 2"), ('no "scratch" here', 'no "scratch" here')])
def test_reason_is_stripped_of_enclosing_quotes(reason, sent):
    assert parse_node_update(Pair("nodename", "n1"), [Pair("reason", reason)]).reason == sent


@pytest.mark.parametrize(
    ("state", "expected"),
    [(NodeState.DOWN, ["NextState=DOWN"]), (NodeStateFlag.RESUME, ["NextState=RESUME"]), (NO_VAL, [])],
)
def test_show_node_prints_next_state(state, expected):
    node = NodeInfo(name="n1", node_state=NodeState.IDLE | NodeStateFlag.REBOOT_REQUESTED, next_state=state)
    assert [token for token in format_node(node, (), one_line=True).split() if "Next" in token] == expected


@pytest.mark.parametrize("args", ["hold 7", "release 7", "requeue 7", "suspend 7", "update JobId=7 Nice=3"])
def test_array_with_finished_task_reports_result_per_task(capsys, args):
    tasks = [JobArrayError(error_code=Errno.ESLURM_JOB_FINISHED, job_array_id="7_1")]
    response = JobArrayErrors(job_array=[*tasks, JobArrayError(error_code=0, job_array_id="7_2-5")])
    assert run(args.split(), lambda: SimpleNamespace(config=Config(), request=lambda *_: response)) == 1
    assert capsys.readouterr().err == "7_1: Job has already finished\n7_2-5: No error\n"


@pytest.mark.parametrize(
    ("host", "args", "expected"),
    [
        ("rack1", "aliases", "n1 n2\n"),
        ("login", "aliases", ""),
        ("login", "aliases rack1", "n1 n2\n"),
        ("login", "aliases head", "head\n"),
        ("rack1", "aliases n1", ""),
        ("head", "daemons", "slurmctld slurmd\n"),
        ("rack1", "daemons", "slurmd\n"),
        ("login", "daemons", "\n"),
    ],
)
def test_show_aliases_and_daemons_describe_host(capsys, monkeypatch, host, args, expected):
    monkeypatch.setattr("socket.gethostname", lambda: f"{host}.example.org")
    monkeypatch.setattr("socket.gethostbyname_ex", lambda name: (name, [], []))
    nodes = (*(NodeConfig(name=name, hostname="rack1") for name in ("n1", "n2")), NodeConfig(name="head"))
    assert run(["show", *args.split()], lambda: SimpleNamespace(names=["head"], config=Config(nodes=nodes))) == 0
    assert capsys.readouterr().out == expected


def test_show_slurmd_queries_local_node_or_fails(capsys, monkeypatch):
    def ask(_, address):
        if address != ("10.0.0.1", 7001):
            raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
        return SlurmdStatus(step_list="NONE", actual_real_mem=1000)

    nodes = tuple(NodeConfig(name=f"n{n}", address=f"10.0.0.{n}", port=7000 + n) for n in (1, 2))
    controller = SimpleNamespace(config=Config(nodes=nodes), request=ask)
    monkeypatch.setenv("SLURMD_NODENAME", "n1")
    assert run(["show", "slurmd"], lambda: controller) == 0
    assert "Actual real memory       = 1000 MB\n" in capsys.readouterr().out
    monkeypatch.setenv("SLURMD_NODENAME", "n2")
    with pytest.raises(CommandError, match=r"10\.0\.0\.2:7002"):
        run(["show", "slurmd"], lambda: controller)


def test_write_config_is_reported_as_unsupported():
    with pytest.raises(CommandError, match="scontrol show config"):
        run(["write", "config"], SimpleNamespace)

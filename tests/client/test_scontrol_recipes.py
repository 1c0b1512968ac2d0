"""What recipes for shrinking a job, finding nodes that hang and keeping nodes up expect of scontrol."""

import subprocess
from types import SimpleNamespace

import pytest

from flurm.client.errors import CommandError, Refused
from flurm.client.scontrol.command import run
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.show_cluster import node_text
from flurm.client.scontrol.update_node import node_change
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


def answering(answer):
    def fetch(*_):
        if isinstance(answer, Exception):
            raise answer
        return answer

    return lambda: SimpleNamespace(config=Config(cluster_name="c"), ask=lambda *_: None, fetch=fetch)


LEFT = Allocation(job_id=7, node_list="n[1-2]", node_cnt=2, cpus_per_node=[4], cpu_count_reps=[2])


@pytest.fixture
def within_a_job(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_NTASKS", "12")
    return tmp_path


@pytest.mark.parametrize("change", ["NumNodes=2", "NodeList=n[1-2]"])
def test_a_job_that_gives_nodes_back_gets_the_script_that_sets_its_variables_right(within_a_job, change):
    assert run(["update", "JobId=7", change], answering(LEFT)) == 0
    shown = '. ./slurm_job_7_resize.sh; echo "$SLURM_JOB_NODELIST $SLURM_NNODES $SLURM_JOB_CPUS_PER_NODE $SLURM_NTASKS"'
    assert subprocess.check_output(["sh", "-c", shown], text=True) == "n[1-2] 2 4(x2) \n"
    assert 'setenv SLURM_NNODES "2"\n' in (within_a_job / "slurm_job_7_resize.csh").read_text()


def test_no_script_is_left_by_other_changes_for_a_job_that_waits_or_outside_of_a_job(within_a_job, monkeypatch):
    assert run(["update", "JobId=7", "TimeLimit=5"], answering(LEFT)) == 0
    assert run(["update", "JobId=8", "NumNodes=2"], answering(Refused(Errno.ESLURM_JOB_PENDING))) == 0
    monkeypatch.delenv("SLURM_JOB_ID")
    assert run(["update", "JobId=7", "NumNodes=2"], answering(LEFT)) == 0
    assert not list(within_a_job.iterdir())


def test_completing_names_the_jobs_that_nodes_have_not_let_go_of(capsys):
    ending = JobInfo(job_id=7, job_state=JobState.CANCELLED | JobStateFlag.COMPLETING, nodes="n2")
    running = JobInfo(job_id=8, job_state=JobState.RUNNING, nodes="n1")
    assert run(["completing"], answering(JobInfoResponse(jobs=[ending, running]))) == 0
    assert capsys.readouterr().out == "JobId=7 EndTime=Unknown CompletingTime=00:00:00 Nodes(COMPLETING)=n2 \n"


def test_each_list_of_what_stays_up_is_changed_by_a_request_of_its_own():
    sent = []
    words = ["update", "SuspendExcNodes+=n[1-2]", "suspendexcp=", "SuspendExcStates-=down"]
    assert run(words, lambda: SimpleNamespace(ask=lambda *request: sent.append(request))) == 0
    assert sent == [
        (MessageType.REQUEST_SET_SUSPEND_EXC_NODES, SuspendExcUpdate("n[1-2]", UpdateMode.ADD)),
        (MessageType.REQUEST_SET_SUSPEND_EXC_PARTS, SuspendExcUpdate("", UpdateMode.SET)),
        (MessageType.REQUEST_SET_SUSPEND_EXC_STATES, SuspendExcUpdate("down", UpdateMode.REMOVE)),
    ]


@pytest.mark.parametrize("words", ["SuspendExcNodes", "SuspendExcNodes=n1 NodeName=n2 Weight=2"])
def test_such_a_list_is_not_emptied_by_a_slip_nor_changed_with_something_else(words):
    with pytest.raises(CommandError, match="not supported"):
        run(["update", *words.split()], lambda: None)


def test_an_error_number_is_explained_without_a_controller(capsys):
    assert run(["errnumstr", "2017"], lambda: None) == 0
    assert capsys.readouterr().out == "Invalid job id specified\n"
    with pytest.raises(CommandError, match="numeric"):
        run(["errnumstr", "12x"], lambda: None)


def shifted(job, change, *found):
    """The time limit that is asked for."""
    sent, controller = [], answering(JobInfoResponse(jobs=list(found)))()
    controller.ask = lambda _, record, *more: sent.append(record.time_limit)
    assert run(["update", f"JobId={job}", change], lambda: controller) == 0
    return sent


@pytest.mark.parametrize(
    ("limit", "change", "said"),
    [
        (45, "TimeLimit-=500", "500 minutes from the 45"),
        (45, "TimeLimit=-45", "45 minutes from"),
        (INFINITE, "TimeLimit-=5", "no time"),
    ],
)
def test_a_job_is_not_left_one_minute_by_taking_more_time_than_it_has(limit, change, said):
    with pytest.raises(CommandError, match=said):
        shifted("7", change, JobInfo(job_id=7, time_limit=limit))


def test_time_is_added_to_the_limit_of_the_task_or_part_that_is_named():
    tasks = [
        JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xC", time_limit=10),
        JobInfo(job_id=8, array_job_id=7, array_task_id=1, time_limit=600),
    ]
    parts = [JobInfo(job_id=7 + n, het_job_id=7, het_job_offset=n, time_limit=10 + 90 * n) for n in (0, 1)]
    assert shifted("7_1", "TimeLimit+=5", *tasks) == [605]
    assert shifted("7_[2-3]", "TimeLimit+=5", *tasks) == [15]
    assert shifted("7+1", "TimeLimit+=5", *parts) == [105]
    with pytest.raises(CommandError, match="several time limits"):
        shifted("7", "TimeLimit+=5", *tasks)


@pytest.mark.parametrize(("typed", "sent"), [('"fan 2"', "fan 2"), ('no "scratch" here', 'no "scratch" here')])
def test_a_reason_loses_the_quotes_that_no_shell_has_taken_off(typed, sent):
    assert node_change(Pair("nodename", "n1"), [Pair("reason", typed)]).reason == sent


@pytest.mark.parametrize(
    ("state", "shown"),
    [(NodeState.DOWN, ["NextState=DOWN"]), (NodeStateFlag.RESUME, ["NextState=RESUME"]), (NO_VAL, [])],
)
def test_a_node_shows_what_it_will_be_after_its_reboot(state, shown):
    node = NodeInfo(name="n1", node_state=NodeState.IDLE | NodeStateFlag.REBOOT_REQUESTED, next_state=state)
    assert [word for word in node_text(node, (), one_line=True).split() if "Next" in word] == shown


@pytest.mark.parametrize("words", ["hold 7", "release 7", "requeue 7", "suspend 7", "update JobId=7 Nice=3"])
def test_an_array_with_a_finished_task_does_not_seem_to_be_refused_as_a_whole(capsys, words):
    tasks = [JobArrayError(error_code=Errno.ESLURM_JOB_FINISHED, job_array_id="7_1")]
    answer = JobArrayErrors(job_array=[*tasks, JobArrayError(error_code=0, job_array_id="7_2-5")])
    assert run(words.split(), lambda: SimpleNamespace(config=Config(), ask=lambda *_: answer)) == 1
    assert capsys.readouterr().err == "7_1: Job has already finished\n7_2-5: No error\n"


@pytest.mark.parametrize(
    ("host", "words", "printed"),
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
def test_a_script_learns_what_its_host_is_in_the_cluster(capsys, monkeypatch, host, words, printed):
    monkeypatch.setattr("socket.gethostname", lambda: f"{host}.example.org")
    monkeypatch.setattr("socket.gethostbyname_ex", lambda name: (name, [], []))
    nodes = (*(NodeConfig(name=name, hostname="rack1") for name in ("n1", "n2")), NodeConfig(name="head"))
    assert run(["show", *words.split()], lambda: SimpleNamespace(names=["head"], config=Config(nodes=nodes))) == 0
    assert capsys.readouterr().out == printed


def test_a_health_check_hears_from_the_daemon_of_its_node_or_fails(capsys, monkeypatch):
    def ask(_, address):
        if address != ("10.0.0.1", 7001):
            raise Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
        return SlurmdStatus(step_list="NONE", actual_real_mem=1000)

    nodes = tuple(NodeConfig(name=f"n{n}", address=f"10.0.0.{n}", port=7000 + n) for n in (1, 2))
    controller = SimpleNamespace(config=Config(nodes=nodes), ask=ask)
    monkeypatch.setenv("SLURMD_NODENAME", "n1")
    assert run(["show", "slurmd"], lambda: controller) == 0
    assert "Actual real memory       = 1000 MB\n" in capsys.readouterr().out
    monkeypatch.setenv("SLURMD_NODENAME", "n2")
    with pytest.raises(CommandError, match=r"10\.0\.0\.2:7002"):
        run(["show", "slurmd"], lambda: controller)


def test_write_config_is_refused_as_missing_and_not_as_a_slip():
    with pytest.raises(CommandError, match="scontrol show config"):
        run(["write", "config"], SimpleNamespace)

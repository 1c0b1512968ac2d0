"""What squeue and sinfo must not leave out."""

import pytest

from flurm.client import following, jobs
from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.layout import short_format
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue.arrays import join_tasks
from flurm.client.squeue.fields import JOB_LETTERS, View
from protocol.constants import NO_VAL, JobState, MessageType, ShowFlag
from protocol.messages import JobInfo, NodeInfo, NodeInfoResponse, PartitionInfo, PartitionInfoResponse
from tests.client.test_sbatch import Submissions


class WithCards(Submissions):
    """Tells which cards are in use as controllers do: to who asks for details."""

    def ask(self, msg_type, record=None, **_):
        if msg_type == MessageType.REQUEST_PARTITION_INFO:
            return PartitionInfoResponse(partition_array=[PartitionInfo(name="debug", nodes="n1")])
        used = "gpu:a100:1(IDX:0)" if record.show_flags & ShowFlag.DETAIL else None
        return NodeInfoResponse(node_array=[NodeInfo(name="n1", gres_used=used)])


def test_sinfo_shows_the_cards_that_are_in_use(capsys):
    sinfo.run(["--local", "-h", "-O", "GresUsed"], WithCards)
    assert capsys.readouterr().out.split() == ["gpu:a100:1(IDX:0)"]


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("-s", ["PARTITION      AVAIL", "gpu-a100-long     up", "gpu-a100-test*    up", "x                 up"]),
        ("-p gpu-a100-long", ["PARTITION     AVAIL", "gpu-a100-long    up"]),
        ("-N -p gpu-a100-long", ["NODELIST   NODES     PARTITION ", "n1             1 gpu-a100-long "]),
        ("-N -p x", ["NODELIST        NODES PARTITION ", "compute-node-2      1         x "]),
        ("-p gpu-a100-long -o %9P|", ["PARTITION|", "gpu-a100-|"]),
    ],
)
def test_sinfo_cuts_no_name_unless_it_is_told_a_width(words, shown):
    nodes = [NodeInfo(name="n1"), NodeInfo(name="compute-node-2")]
    parts = [
        PartitionInfo(name="gpu-a100-long", nodes="n1", state_up=3),
        PartitionInfo(name="gpu-a100-test", nodes="n1", state_up=3, flags=1),
        PartitionInfo(name="x", nodes="compute-node-2", state_up=3),
    ]
    lines = sinfo.lines(sinfo.understand(words.split()), parts, nodes)
    assert [line[: len(shown[0])] for line in lines] == shown


def test_tasks_on_one_line_show_all_their_reasons():
    rest = JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0x6", state_desc="Resources")
    alone = [
        JobInfo(job_id=7 + task, array_job_id=7, array_task_id=task, state_desc=why)
        for task, why in enumerate(["JobHeldUser", "Resources", "JobHeldUser"], 3)
    ]
    (line,) = join_tasks([*alone, rest])
    assert (line.array_task_str, jobs.reason(line)) == ("1-5", "Resources,JobHeldUser")


def test_the_host_of_an_allocation_is_where_it_was_asked_for():
    (host,) = (field.squeue for field in JOB_FIELDS if field.squeue and field.squeue.letter == "B")
    batch, allocation = (JobInfo(batch_flag=flag, batch_host="n1", alloc_node="login") for flag in (1, 0))
    assert [host.text(job, None) for job in (batch, allocation)] == ["n1", "login"]


def test_the_output_of_a_heterogeneous_job_is_that_of_its_first_part():
    first, second = (JobInfo(job_id=number, het_job_id=7, batch_flag=1) for number in (7, 8))
    assert following.one_with_a_script("7", [second, first]) is first
    with pytest.raises(CommandError, match="job 8 is a component of heterogeneous job 7"):
        following.one_with_a_script("8", [second])


@pytest.mark.parametrize(
    ("form", "state", "shown"),
    [
        ("%.4R", JobState.PENDING, "(Job"),
        ("%.4R", JobState.RUNNING, "n[1,3]"),
        ("%.2n %.2x", JobState.PENDING, "n[1,3] n[2,4]"),
        ("%.2f|%.2Y|%2f", JobState.PENDING, "(n|(null)|  "),
    ],
)
def test_a_narrow_column_to_the_right_cuts_words_but_no_nodes(form, state, shown):
    job = JobInfo(job_state=state, state_desc="JobHeldUser", nodes="n[1,3]", req_nodes="n[1,3]", exc_nodes="n[2,4]")
    assert "".join(each.text(job, View(0)) for each in short_format(form, JOB_LETTERS, "")) == shown

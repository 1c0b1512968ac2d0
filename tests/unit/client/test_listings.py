"""Details that squeue and sinfo must not omit or truncate."""

import pytest

from flurm.client import job_monitor, jobs
from flurm.client.errors import CommandError
from flurm.client.format_strings import parse_short_format, render
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue.arrays import merge_pending_tasks
from flurm.client.squeue.fields import JOB_FIELDS_BY_LETTER, FormatContext
from protocol.constants import NO_VAL, JobState, MessageType, ShowFlag
from protocol.messages import JobInfo, NodeInfo, NodeInfoResponse, PartitionInfo, PartitionInfoResponse
from tests.support.client.fake_controllers import RecordingController


class GpuController(RecordingController):
    """A fake controller that, like a real one, reports GPUs in use only if details are requested."""

    def request(self, msg_type, record=None, **_):
        if msg_type == MessageType.REQUEST_PARTITION_INFO:
            return PartitionInfoResponse(partition_array=[PartitionInfo(name="debug", nodes="n1")])
        used = "gpu:a100:1(IDX:0)" if record.show_flags & ShowFlag.DETAIL else None
        return NodeInfoResponse(node_array=[NodeInfo(name="n1", gres_used=used)])


def test_sinfo_shows_gpus_in_use(capsys):
    sinfo.run(["--local", "-h", "-O", "GresUsed"], GpuController)
    assert capsys.readouterr().out.split() == ["gpu:a100:1(IDX:0)"]


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ("-s", ["PARTITION      AVAIL", "gpu-a100-long     up", "gpu-a100-test*    up", "x                 up"]),
        ("-p gpu-a100-long", ["PARTITION     AVAIL", "gpu-a100-long    up"]),
        ("-N -p gpu-a100-long", ["NODELIST   NODES     PARTITION ", "n1             1 gpu-a100-long "]),
        ("-N -p x", ["NODELIST        NODES PARTITION ", "compute-node-2      1         x "]),
        ("-p gpu-a100-long -o %9P|", ["PARTITION|", "gpu-a100-|"]),
    ],
)
def test_sinfo_truncates_names_only_with_explicit_width(args, expected):
    nodes = [NodeInfo(name="n1"), NodeInfo(name="compute-node-2")]
    partitions = [
        PartitionInfo(name="gpu-a100-long", nodes="n1", state_up=3),
        PartitionInfo(name="gpu-a100-test", nodes="n1", state_up=3, flags=1),
        PartitionInfo(name="x", nodes="compute-node-2", state_up=3),
    ]
    lines = sinfo.render_clusters(sinfo.parse_request(args.split()), {None: (partitions, nodes)})
    assert [line[: len(expected[0])] for line in lines] == expected


def test_tasks_on_one_line_show_all_their_reasons():
    array_record = JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0x6", state_desc="Resources")
    split_tasks = [
        JobInfo(job_id=7 + task, array_job_id=7, array_task_id=task, state_desc=reason)
        for task, reason in enumerate(["JobHeldUser", "Resources", "JobHeldUser"], 3)
    ]
    (line,) = merge_pending_tasks([*split_tasks, array_record])
    assert (line.array_task_str, jobs.format_reason(line)) == ("1-5", "Resources,JobHeldUser")


def test_exec_host_of_allocation_is_its_submit_host():
    (host,) = (field.squeue for field in JOB_FIELDS if field.squeue and field.squeue.letter == "B")
    batch, allocation = (JobInfo(batch_flag=flag, batch_host="n1", alloc_node="login") for flag in (1, 0))
    assert [host.text(job, None) for job in (batch, allocation)] == ["n1", "login"]


def test_hetjob_output_is_that_of_first_component():
    first, second = (JobInfo(job_id=number, het_job_id=7, batch_flag=1) for number in (7, 8))
    assert job_monitor.single_batch_record("7", [second, first]) is first
    with pytest.raises(CommandError, match="job 8 is a component of heterogeneous job 7"):
        job_monitor.single_batch_record("8", [second])


@pytest.mark.parametrize(
    ("format_spec", "state", "expected"),
    [
        ("%.4R", JobState.PENDING, "(Job"),
        ("%.4R", JobState.RUNNING, "n[1,3]"),
        ("%.2n %.2x", JobState.PENDING, "n[1,3] n[2,4]"),
        ("%.2f|%.2Y|%2f", JobState.PENDING, "(n|(null)|  "),
    ],
)
def test_narrow_right_aligned_column_truncates_text_but_not_node_lists(format_spec, state, expected):
    job = JobInfo(job_state=state, state_desc="JobHeldUser", nodes="n[1,3]", req_nodes="n[1,3]", exc_nodes="n[2,4]")
    columns = parse_short_format(format_spec, JOB_FIELDS_BY_LETTER, "")
    assert list(render(columns, [job], FormatContext(0), header=False)) == [expected]

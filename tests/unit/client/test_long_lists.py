"""Commands handle long lists of jobs and nodes without quadratic work."""

from flurm.client.sinfo.groups import group_nodes
from flurm.client.squeue.filters import JobFilter, parse_job_selectors
from protocol.constants import NO_VAL
from protocol.messages import JobInfo, NodeInfo, PartitionInfo
from tests.support.call_count import count_calls


def test_squeue_filters_many_job_ids_in_linear_time():
    jobs = [JobInfo(job_id=number, array_task_id=NO_VAL) for number in range(1, 201)]
    jobs.append(JobInfo(job_id=300, array_job_id=300, array_task_id=NO_VAL, array_task_str=hex((1 << 200) - 1)))
    selectors, selected = parse_job_selectors(",".join(f"{number},300_{number}" for number in range(100, 200))), []
    assert count_calls(lambda: selected.extend(JobFilter(selectors).select(jobs))) < 50 * len(jobs)
    assert [job.array_task_str or job.job_id for job in selected] == [*range(100, 200), "100-199"]


def test_sinfo_deduplicates_nodes_in_linear_time():
    compared = []

    class CountingName(str):
        """A node name that records each equality comparison."""

        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return str.__eq__(self, other)

    nodes = [NodeInfo(name=CountingName(f"n{number}")) for number in range(100)]
    partitions = [PartitionInfo(name=name, nodes="n[0-99]") for name in "ab"]
    (line,) = group_nodes(partitions, nodes, lambda node: True, lambda node: None, lambda partition: None)
    assert len(line.nodes) == 100 and len(compared) <= 400

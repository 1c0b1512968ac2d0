"""Commands take long lists of jobs and nodes without holding each against all others."""

from flurm.client.sinfo.groups import group_nodes
from flurm.client.squeue.chosen import Filter, parse_job_selectors
from protocol.constants import NO_VAL
from protocol.messages import JobInfo, NodeInfo, PartitionInfo
from tests.core.test_many_jobs import calls_of


def test_squeue_finds_many_named_jobs_and_tasks_in_one_go():
    jobs = [JobInfo(job_id=number, array_task_id=NO_VAL) for number in range(1, 201)]
    jobs.append(JobInfo(job_id=300, array_job_id=300, array_task_id=NO_VAL, array_task_str=hex((1 << 200) - 1)))
    selectors, shown = parse_job_selectors(",".join(f"{number},300_{number}" for number in range(100, 200))), []
    assert calls_of(lambda: shown.extend(Filter(selectors).chosen(jobs))) < 50 * len(jobs)
    assert [job.array_task_str or job.job_id for job in shown] == [*range(100, 200), "100-199"]


def test_sinfo_counts_a_node_once_on_a_line_without_comparing_it_with_the_others():
    compared = []

    class Name(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return str.__eq__(self, other)

    nodes = [NodeInfo(name=Name(f"n{number}")) for number in range(100)]
    parts = [PartitionInfo(name=name, nodes="n[0-99]") for name in "ab"]
    (line,) = group_nodes(parts, nodes, lambda node: True, lambda node: None, lambda part: None)
    assert len(line.nodes) == 100 and len(compared) <= 400

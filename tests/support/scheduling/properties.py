"""Hypothesis strategies and invariants for property tests of the scheduler."""

from collections import Counter

from hypothesis import settings
from hypothesis import strategies as st

from flurm.core.records.bits import bit_indexes
from flurm.core.records.enums import JobState
from flurm.sched.diagnostics.what_if import Arrival
from tests.support.scheduling.site import ALICE, BEGIN_S, BOB, make_spec
from tests.thorough import THOROUGH

deterministic_settings = settings(max_examples=200 if THOROUGH else 6, derandomize=True, deadline=None, database=None)


@st.composite
def arrivals(draw, partitions=("debug",), runs_to_limit=False):
    """Draw a job with a random size, arrival time and run time."""
    minutes = draw(st.integers(1, 20))
    spec = make_spec(
        draw(st.integers(1, 8)), minutes, draw(st.sampled_from([ALICE, BOB])), draw(st.sampled_from(partitions)),
        memory_per_cpu_mib=draw(st.sampled_from([10, 250])), exclusive=draw(st.sampled_from([None, None, None, 0])),
    )  # fmt: skip
    run_s = 60 * minutes if runs_to_limit else draw(st.integers(1, 60 * minutes))
    return Arrival(BEGIN_S + 60 * draw(st.integers(0, 20)), run_s, spec)


def active_jobs(site):
    return [site.job(each) for each in site.cluster.active]


def assert_node_usage(site):
    """Assert that node counters match the allocations and that no core or memory is overcommitted."""
    cores, memory_mib = Counter(), Counter()
    for job, share in (
        (active_job, job_share) for active_job in active_jobs(site) for job_share in active_job.allocation.shares
    ):
        memory_mib[share.node] += share.held.memory_mib
        if job.state is JobState.RUNNING:
            cores.update(
                {(share.node, core): 1 if job.allocation.shared_in else 2 for core in bit_indexes(share.cores)}
            )
    assert max(cores.values(), default=0) <= 2
    for node in site.cluster.nodes.values():
        assert node.used.memory_mib == memory_mib[node.index] <= node.real_memory_mib
        assert node.used.cpus == node.used_cores.bit_count() >= sum(1 for index, _ in cores if index == node.index)

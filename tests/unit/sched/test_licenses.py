"""Jobs start while their licenses are available, and do not block other jobs while waiting for them."""

from flurm.sched.queue import queue_order
from tests.support.sched.builders import ClusterBuilder, cluster_of, pending_reasons, plan_cycle, started_ids


def cluster_with_licenses(text: str, nodes: int = 4) -> ClusterBuilder:
    cluster = cluster_of(nodes=nodes, cpus=4)
    cluster.state = cluster.state.with_(settings=cluster.state.settings.with_(licenses=text))
    return cluster


def test_job_waiting_for_licenses_does_not_block_others():
    cluster = cluster_with_licenses("matlab:4,ansys:1")
    first, second, third = (cluster.submit(licenses="matlab:2") for _ in range(3))
    plain, other = cluster.submit(), cluster.submit(licenses="ansys")
    for depth in (0, 1):
        result = plan_cycle(cluster, depth=depth)
        assert started_ids(result) == [first, second, plain, other]
        assert pending_reasons(result) == {third: "Licenses"}


def test_licenses_of_running_jobs_are_unavailable():
    cluster = cluster_with_licenses("matlab:2")
    running = cluster.run("n1", licenses="matlab:2")
    waiting = cluster.submit(licenses="matlab")
    assert pending_reasons(plan_cycle(cluster)) == {waiting: "Licenses"}
    cluster.change_job(running, spec=cluster.job(running).spec.with_(licenses="matlab:1"))
    assert started_ids(plan_cycle(cluster)) == [waiting]


def test_blocked_job_does_not_consume_licenses():
    cluster = cluster_with_licenses("matlab:1", nodes=2)
    cluster.run("n1", cores=4)
    wide, narrow = cluster.submit(nodes=2, licenses="matlab"), cluster.submit(licenses="matlab", time_limit_min=1)
    assert wide in queue_order(cluster.state, 0)
    assert started_ids(plan_cycle(cluster)) == [narrow]


def test_each_array_task_consumes_licenses():
    cluster = cluster_with_licenses("matlab:3")
    array = cluster.submit_array(8, licenses="matlab")
    result = plan_cycle(cluster)
    assert [start.task_id for start in result.starts] == [0, 1, 2]
    assert pending_reasons(result) == {array: "Licenses"}


def test_job_pends_for_removed_license():
    cluster = cluster_with_licenses("matlab:1")
    job = cluster.submit(licenses="gone")
    assert pending_reasons(plan_cycle(cluster)) == {job: "Licenses"}

"""Tests for start time forecasts and for explanations of pending jobs."""

import pytest

from flurm.core.records.enums import Refusal
from flurm.sched.diagnostics.explain import explain_job
from flurm.sched.diagnostics.will_run import Forecast, will_run
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from tests.support.sched.builders import cluster_of, format_node_mask, make_spec


def test_a_request_that_fits_would_start_now():
    cluster = cluster_of(nodes=4, cpus=2)
    assert will_run(cluster.state, make_spec(tasks=3), 50) == Forecast(50, 0b11, "debug", 3)


def test_forecast_waits_for_running_jobs():
    cluster = cluster_of(nodes=2, cpus=2)
    cluster.run("n1", cores=2, minutes=10)
    cluster.run("n2", cores=2, minutes=5)
    assert will_run(cluster.state, make_spec(tasks=4), 0) == Forecast(600, 0b11, "debug", 4)


def test_forecast_respects_backfill_reservations():
    cluster = cluster_of(nodes=2, cpus=2)
    cluster.run("n1", cores=2, minutes=10)
    cluster.submit(tasks=4, minutes=10)
    for update in plan(cluster.state, queue_order(cluster.state, 0), 0).outlooks:
        cluster.apply_pending_update(update)
    assert will_run(cluster.state, make_spec(tasks=3, minutes=10), 0) == Forecast(1200, 0b11, "debug", 3)


@pytest.mark.parametrize(
    ("request_", "refusal"),
    [
        ({"tasks": 9}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"cpus_per_task": 3}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"nodes": 5}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"nodes": 2, "required_nodes": "n1"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"required_nodes": "nope"}, Refusal.INVALID_NODE_NAME),
        ({"excluded_nodes": "nope"}, Refusal.INVALID_NODE_NAME),
        ({"features": "nope"}, Refusal.INVALID_FEATURE),
        ({"partition": "nope"}, Refusal.INVALID_PARTITION_NAME),
    ],
)
def test_forecast_rejects_unsatisfiable_request(request_, refusal):
    assert will_run(cluster_of(nodes=4, cpus=2).state, make_spec(**request_), 0) is refusal


def test_explanation_names_unavailable_nodes():
    cluster = cluster_of(nodes=2, cpus=2)
    cluster.drain("n2")
    job = cluster.submit(nodes=2)
    explanation = explain_job(cluster.state, job, 0)
    assert (explanation.position, explanation.starts_now) == (0, False)
    assert "1 of them are in service (out of service: n2)" in explanation.sentences[3]
    assert explanation.sentences[1] == "Job 1 needs nodes that are out of service: n2."
    assert explanation.sentences[-2] == "The job cannot start until more nodes return to service."


def test_explanation_covers_held_deferred_and_unknown_jobs():
    cluster = cluster_of()
    held, later = cluster.submit(priority=0), cluster.submit(begin_s=90)
    assert "scontrol release 1" in explain_job(cluster.state, held, 0).sentences[0]
    assert "another 90 seconds" in explain_job(cluster.state, later, 0).sentences[0]
    assert explain_job(cluster.state, 99, 0).sentences == ("There is no job 99.",)


def test_explanation_reports_immediate_start():
    cluster = cluster_of()
    job = cluster.submit()
    assert explain_job(cluster.state, job, 0).starts_now
    assert format_node_mask(cluster, 0b11) == "n[1-2]"


def test_forecast_uses_the_cores_that_a_planned_job_leaves():
    cluster = cluster_of(nodes=1, cpus=4)
    cluster.run("n1", cores=4, minutes=10)
    cluster.change_job(cluster.submit(tasks=3, minutes=10, memory_per_cpu_mib=100), start_s=600, planned_nodes=1)
    specs = [make_spec(tasks=tasks, minutes=10, memory_per_cpu_mib=100) for tasks in (1, 2)]
    assert [will_run(cluster.state, spec, 0).start_s for spec in specs] == [600, 1200]

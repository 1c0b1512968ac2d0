"""What the pages and the metrics make of the states of nodes."""

from flurm.web import metrics
from flurm.web.pages import nodes
from tests.power.site import Cloud


def test_a_node_that_powers_down_is_not_among_the_drained():
    site = Cloud()
    site.order("n1", "power_down_force")
    site.after()
    assert site.shown("n1") == "idle%"
    assert nodes.Card(site.node("n1"), {}).group == "idle"


def test_a_failing_node_counts_as_one_that_takes_no_new_jobs():
    site = Cloud()
    site.order("n1", "fail", reason="fan")
    counts = {each.name: each.samples[0].value for each in metrics._nodes([site.node("n1"), site.node("n2")])}
    assert counts["flurm_nodes_drained"] == 1


def test_a_node_that_is_kept_for_a_waiting_job_is_planned():
    site = Cloud()
    job = site.job(site.submit()).with_(planned_nodes=1 << site.node("n1").index)
    cluster = site.cluster.with_(jobs={job.id: job}, planned={job.id})
    assert [nodes.Card(site.node(name), nodes.marks_of(cluster)).state for name in ("n1", "n2")] == ["planned", "idle"]

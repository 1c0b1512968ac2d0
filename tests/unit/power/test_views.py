"""Tests for how the web UI and the metrics classify node states."""

from flurm.web import metrics
from flurm.web.pages import nodes
from tests.support.power.site import CloudSite


def test_powering_down_node_is_not_shown_as_drained():
    site = CloudSite()
    site.set_node_state("n1", "power_down_force")
    site.advance()
    assert site.node_states("n1") == "idle%"
    assert nodes.NodeView(site.node("n1"), {}).group == "idle"


def test_failing_node_counts_as_drained_in_metrics():
    site = CloudSite()
    site.set_node_state("n1", "fail", reason="fan")
    counts = {
        metric.name: metric.samples[0].value for metric in metrics._node_metrics([site.node("n1"), site.node("n2")])
    }
    assert counts["flurm_nodes_drained"] == 1


def test_node_reserved_by_backfill_is_shown_as_planned():
    site = CloudSite()
    job = site.job(site.submit()).with_(planned_nodes=1 << site.node("n1").index)
    cluster = site.cluster.with_(jobs={job.id: job}, planned={job.id})
    assert [nodes.NodeView(site.node(name), nodes.derived_node_flags(cluster)).state for name in ("n1", "n2")] == [
        "planned",
        "idle",
    ]

"""Jobs are placed under the lowest switch that fits, as observed with topology/tree in Slurm 22.05 and 24.11."""

import pytest

from flurm.core import versions
from flurm.core.records.enums import NODES_UNAVAILABLE, NodeState, Refusal
from flurm.core.records.nodes import Switch
from flurm.core.select.feasibility_cache import cached_infeasibility
from flurm.core.select.node_names import compress
from flurm.core.select.placement import (
    NOT_CONNECTED,
    Infeasibility,
    find_infeasibility,
    resource_request_of,
)
from flurm.sched.plan import Plan
from tests.support.sched.builders import ClusterBuilder, cluster_of, make_spec, pending_reasons, plan_cycle, started_ids

TREE = (
    Switch("top", 1, "n[1-6]", "s[1-3]"),
    Switch("s1", 0, "n[1-2]"),
    Switch("s2", 0, "n[3-4]"),
    Switch("s3", 0, "n[5-6]"),
)


def tree_cluster(switches: tuple[Switch, ...] = TREE, nodes: int = 6) -> ClusterBuilder:
    cluster = cluster_of(nodes=nodes, cpus=2)
    cluster.state = cluster.state.with_(settings=cluster.state.settings.with_(switches=switches))
    return cluster


def selected_nodes(cluster: ClusterBuilder, result: Plan) -> list[str]:
    """Return the hostlist of each job that a plan starts."""
    return [compress(cluster.state.names_in(start.allocation.node_mask)) for start in result.starts]


def test_single_leaf_switch_is_preferred_to_consecutive_nodes():
    cluster = tree_cluster()
    cluster.run("n1", cores=2)
    cluster.run("n4", cores=2)
    cluster.submit(nodes=2)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[5-6]"]


def test_smallest_sufficient_leaf_switch_is_used():
    cluster = tree_cluster()
    cluster.run("n3", cores=2)
    cluster.submit()
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n4"]


def test_wide_job_spans_fewest_leaf_switches():
    cluster = tree_cluster()
    cluster.run("n1", cores=2)
    cluster.submit(nodes=4)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[3-6]"]


def test_switch_request_is_dropped_after_max_wait():
    cluster = tree_cluster()
    cluster.run("n1", cores=2)
    cluster.run("n3", cores=2)
    cluster.run("n5", cores=2)
    job = cluster.submit(nodes=2, req_switch=1, wait_for_switch_s=100)
    early = plan_cycle(cluster, now_s=50)
    assert (started_ids(early), pending_reasons(early)) == ([], {job: "Resources"})
    assert early.wake_s == cluster.job(job).submit_s + 100
    assert started_ids(plan_cycle(cluster, now_s=early.wake_s)) == [job]


def test_unsatisfiable_switch_request_starts_after_max_wait():
    cluster = tree_cluster()
    job = cluster.submit(nodes=3, req_switch=1, wait_for_switch_s=60)
    assert started_ids(plan_cycle(cluster)) == []
    assert started_ids(plan_cycle(cluster, now_s=100)) == [job]


def test_request_for_two_switches():
    cluster = tree_cluster()
    cluster.submit(nodes=4, req_switch=2, wait_for_switch_s=60)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[1-4]"]


def test_required_node_determines_switch():
    cluster = tree_cluster()
    cluster.submit(nodes=2, required_nodes="n6")
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[5-6]"]


def disconnected_cluster(
    switches: tuple[Switch, ...] = TREE[1:], version: int = versions.NEWEST_VERSION
) -> ClusterBuilder:
    """Build a cluster whose leaf switches, by default, have no common parent."""
    cluster = tree_cluster(switches)
    cluster.state = cluster.state.with_(machine_version=version)
    return cluster


def check_request(cluster: ClusterBuilder, **options) -> Infeasibility | None:
    """Return the reason that a request can never run, or None if it can."""
    return find_infeasibility(
        cluster.state, resource_request_of(make_spec(**options)), cluster.state.partitions["debug"]
    )


@pytest.mark.parametrize(
    "options",
    [{"nodes": 3}, {"tasks": 5}, {"required_nodes": "n1,n3"}, {"nodes": 2, "excluded_nodes": "n1,n3,n5"}],
)
def test_job_spanning_disconnected_switches_is_rejected(options):
    assert check_request(disconnected_cluster(), **options) == Infeasibility(
        Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=NOT_CONNECTED
    )
    assert check_request(disconnected_cluster(TREE), **options) is None


def test_oversized_job_is_not_reported_as_topology_error():
    assert check_request(disconnected_cluster(), nodes=2, tasks=5) == Infeasibility(
        Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    )


def test_job_that_fits_one_switch_or_switchless_nodes_is_accepted():
    assert check_request(disconnected_cluster(), min_nodes=1, max_nodes=6, tasks=4) is None
    assert check_request(disconnected_cluster(TREE[1:2]), nodes=4) is None


@pytest.mark.old_machine_version
def test_machine_version_1_accepts_job_spanning_disconnected_switches():
    assert check_request(disconnected_cluster(version=1), nodes=3) is None


@pytest.mark.old_machine_version
def test_cached_check_is_invalidated_by_machine_version_switch():
    state, request = disconnected_cluster(version=1).state, resource_request_of(make_spec(nodes=3))
    assert cached_infeasibility(state, request, "debug") is None
    assert cached_infeasibility(versions.switch_version(state, 2), request, "debug").text == NOT_CONNECTED


def test_job_spanning_disconnected_switches_does_not_block_others():
    cluster = disconnected_cluster()
    cluster.run("n1", cores=2)
    spanning, other = cluster.submit(nodes=3), cluster.submit(nodes=2, required_nodes="n1")
    assert pending_reasons(plan_cycle(cluster)) == {spanning: "BadConstraints", other: "Resources"}


def test_reason_is_unavailable_nodes_if_remaining_ones_are_disconnected():
    cluster = disconnected_cluster(TREE[1:2])
    cluster.change_node("n6", state=NodeState.DOWN)
    job = cluster.submit(nodes=4)
    assert pending_reasons(plan_cycle(cluster)) == {job: NODES_UNAVAILABLE}


def test_switchless_nodes_are_used_as_fallback():
    cluster = tree_cluster(TREE[1:2])
    cluster.submit(nodes=4)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[3-6]"]


def test_switch_request_is_ignored_without_topology():
    cluster = tree_cluster(())
    cluster.submit(nodes=2, req_switch=1, wait_for_switch_s=100)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[1-2]"]


def with_nodes(cluster: ClusterBuilder, names: str, **fields: object) -> ClusterBuilder:
    changed = {name: cluster.state.nodes[name].with_(**fields) for name in names.split()}
    cluster.state = cluster.state.with_(nodes=cluster.state.nodes.update(changed))
    return cluster


def test_node_weight_takes_precedence_over_topology():
    cluster = with_nodes(tree_cluster(), "n1 n2 n4 n6", weight=10)
    cluster.submit(nodes=2)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[3,5]"]


def test_switch_request_takes_precedence_over_node_weight():
    cluster = with_nodes(tree_cluster(), "n1 n2 n4 n6", weight=10)
    cluster.submit(nodes=2, req_switch=1, wait_for_switch_s=999)
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n[1-2]"]


def test_lln_searches_all_switches():
    cluster = tree_cluster()
    cluster.state = cluster.state.with_(settings=cluster.state.settings.with_(least_loaded=True))
    cluster.run("n1", cores=1)
    cluster.run("n2", cores=1)
    cluster.submit()
    assert selected_nodes(cluster, plan_cycle(cluster)) == ["n3"]

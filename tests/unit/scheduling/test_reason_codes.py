"""Plain phrases for pending reasons."""

from flurm.core.policy.assoc_qos_limits import ASSOCIATION_LIMITS, QOS_LIMITS, limit_reason_name
from flurm.core.records.enums import NODES_UNAVAILABLE
from flurm.slurm.reason_phrases import describe_reason
from tests.support.scheduling.site import SchedulingSite


def test_every_reason_of_a_limit_has_a_phrase():
    registry = SchedulingSite().cluster.registry
    ids = [*(row.id for row in registry.tres.values()), 9999]
    reasons = {limit_reason_name(registry, limit, tres) for limit in (*QOS_LIMITS, *ASSOCIATION_LIMITS) for tres in ids}
    assert len(reasons) > 50
    assert [reason for reason in reasons if describe_reason(reason) == reason] == [""]


def test_free_text_is_not_changed():
    assert describe_reason("launch failed requeued held") == "launch failed requeued held"


def test_unavailable_nodes_are_named():
    assert describe_reason("ReqNodeNotAvail, UnavailableNodes:n1") == "needs a node that is not available: n1"


def test_waits_after_a_node_failure_or_a_full_disk_are_explained():
    assert describe_reason("ReqNodeNotAvail, DiskFullOn:n[1-2]") == "waits for disk space on n[1-2]"
    assert describe_reason("NodeDown").endswith("see `flurm why`")
    assert describe_reason(NODES_UNAVAILABLE).startswith("waits for nodes that are down")

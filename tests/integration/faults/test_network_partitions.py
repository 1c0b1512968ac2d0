"""Network partitions between controllers: the majority keeps serving, and no term has two leaders."""

import itertools
import re
import time

import pytest

from tests.support.faults.ha_cluster import PartitionableCluster, ha_skip_reason
from tests.thorough import THOROUGH, thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason())),
    thorough_only,
]

FORWARD_FALLBACK_MS = 2500
"""Time for a follower to detect a cut link to the leader: one forwarding attempt must time out."""
ELECTED_PATTERN = re.compile(r'"term": (\d+), "event": "elected Raft leader"')


def leaders_by_term(cluster: PartitionableCluster) -> dict[int, set[str]]:
    """Return the controllers that logged an election win, by Raft term."""
    leaders: dict[int, set[str]] = {}
    for name in cluster.members:
        for term in ELECTED_PATTERN.findall(cluster.sandbox.read(f"/mnt/cluster/{name}.out.log")):
            leaders.setdefault(int(term), set()).add(name)
    return leaders


def members_except(cluster: PartitionableCluster, *names: str) -> tuple[str, ...]:
    return tuple(name for name in cluster.members if name not in names)


def check_invariants(cluster: PartitionableCluster, windows_ms: list[tuple[float, float]]) -> None:
    """Assert that no acknowledged job was lost, each window had service, and each term had one leader."""
    submissions = cluster.stop_submitting()
    acknowledged = [row.job_id for rows in submissions for row in rows if row.job_id]
    assert len(acknowledged) == len(set(acknowledged))
    cluster.wait_until("all acknowledged jobs are listed", lambda: set(acknowledged) <= set(cluster.job_ids()))
    assert all(len(names) == 1 for names in leaders_by_term(cluster).values()), leaders_by_term(cluster)
    for start_ms, end_ms in windows_ms:
        during = [row for rows in submissions for row in rows if row.job_id and start_ms < row.ended_ms < end_ms]
        assert during, f"nothing was acknowledged between {start_ms:.0f} and {end_ms:.0f}"


def now_ms() -> float:
    return time.monotonic() * 1000


@pytest.fixture(scope="module")
def cluster():
    with PartitionableCluster() as ha_cluster:
        yield ha_cluster


def test_sbatch_at_the_address_of_a_node_may_use_a_local_directory(cluster):
    slurm_conf = cluster.write_slurm_conf(cluster.wait_for_leader())
    assert cluster.sandbox.run("sbatch --hold --wrap true", env={"SLURM_CONF": slurm_conf}).exit == 0


def test_isolated_leader_steps_down_and_majority_keeps_serving(cluster):
    leader = cluster.wait_for_leader()
    others = members_except(cluster, leader)
    cluster.start_submitting(4, 300)
    start_ms = now_ms()
    cluster.partition((leader,), others)
    cluster.wait_for_leader(others, other_than=leader)
    refused = cluster.sandbox.run(
        "sbatch --wrap true", env={"SLURM_CONF": cluster.write_slurm_conf(leader)}, timeout_s=60
    )
    assert refused.exit == 1
    errors = ("standby", "Unable to contact", "Zero Bytes")  # the last if the request may have been applied
    assert any(error in refused.stderr for error in errors), refused
    cluster.run_for(1.0)
    cluster.partition((leader,), others, heal=True)
    cluster.wait_for_leader()
    check_invariants(cluster, [(start_ms + 1000, now_ms())])


def test_cluster_keeps_serving_through_one_way_link_cuts(cluster):
    leader = cluster.wait_for_leader()
    other = members_except(cluster, leader)[0]
    cuts = list(itertools.permutations(cluster.members, 2)) if THOROUGH else [(leader, other), (other, leader)]
    cluster.start_submitting(4, 300)
    windows_ms = []
    for sender, receiver in cuts:
        cluster.cut(sender, receiver)
        start_ms = now_ms()
        cluster.run_for(4.0)
        windows_ms.append((start_ms + FORWARD_FALLBACK_MS, now_ms()))
        cluster.heal(sender, receiver)
        cluster.wait_for_leader()
    check_invariants(cluster, windows_ms)


def test_flapping_link_never_elects_two_leaders_in_a_term(cluster):
    cluster.start_submitting(4, 300)
    start_ms = now_ms()
    for round_ in range(10):
        leader = cluster.members[round_ % 3]
        cluster.partition((leader,), members_except(cluster, leader))
        cluster.run_for(0.25)
        cluster.partition((leader,), members_except(cluster, leader), heal=True)
        cluster.run_for(0.25)
    cluster.wait_for_leader()
    cluster.run_for(1.0)
    check_invariants(cluster, [(start_ms, now_ms())])

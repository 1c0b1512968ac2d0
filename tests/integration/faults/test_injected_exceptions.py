"""Inject an exception into each actor of a real cluster while clients submit through Debian's libslurm."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.exception_injection import MessageKind
from tests.support.faults import supervision_tree
from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import THOROUGH, thorough_only

LEADER, FOLLOWER = "leader", "follower"
CASES = (
    (LEADER, MessageKind("flurm_job_manager", "call", "Request(SubmitJob)")),
    (FOLLOWER, MessageKind("flurm_consensus", "cast", "Received(AppendEntries)")),
    (LEADER, MessageKind("flurm_state_manager", "cast", "Committed")),
    (LEADER, MessageKind("flurm_state_manager", "call", "Request(ApplyPlan)")),
    (FOLLOWER, MessageKind("flurm_state_manager", "cast", "Committed")),
    (LEADER, MessageKind("flurm_node_agent", "info", "TaskResult(AgentTask)")),
    (LEADER, MessageKind("flurm_queue_manager", "call", "QueueOrder(Cluster)")),
    (LEADER, MessageKind("flurm_scheduler_engine", "info", "Response(plan)")),
    (LEADER, MessageKind("flurm_sched_backfill", "call", "MakePlan(Cluster)")),
    (LEADER, MessageKind("flurm_tracer", "cast", "SpanBatch")),
    (FOLLOWER, MessageKind("flurm_health_checker", "info", "check")),
    (LEADER, MessageKind("flurm_consensus", "cast", "Received(AppendReply)")),
)
"""The last case causes a leader change."""

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]


class FaultInjectingCluster(HaCluster):
    """A cluster whose actors can be made to raise an exception on a given message."""

    def start(self, name: str, release_dir: Path | None = None) -> None:
        super().start(name, release_dir or Path(__file__).parents[2] / "support/faults/raising")

    def pids(self, name: str) -> dict[str, str]:
        """Return the PIDs of a controller's running actors by name, except the read replica, which comes and goes."""
        pid_by_name, rows = {}, json.loads(self.flurm(f"tree --json --config {self.config_path(name)}"))
        while rows:
            row: dict[str, Any] = rows.pop()
            rows += row["children"]
            if row["name"] not in (None, "", "flurm_read_replica") and row["status"] == "running":
                pid_by_name[row["name"]] = row["pid"]
        return pid_by_name

    def inject_exception(self, name: str, kind: MessageKind) -> set[str]:
        """Make an actor raise once, and return the names of all processes that were replaced."""
        before, trigger_file = self.pids(name), f"{CLUSTER_DIR}/{name}.raise"
        self.sandbox.write(f"{trigger_file}.new", str(kind))
        self.sandbox.host_path(f"{trigger_file}.new").rename(self.sandbox.host_path(trigger_file))
        script = f"sbatch -o /dev/null --wrap true; test -e {trigger_file} || echo raised"
        self.wait_until(f"{kind} on {name}", lambda: self.command(script).endswith("raised"))
        after = self.wait_until("the tree is complete", lambda: self._pids_if_recovered(name, before))
        return {process for process, pid in after.items() if before[process] != pid}

    def _pids_if_recovered(self, name: str, before: dict[str, str]) -> dict[str, str] | None:
        current = self.pids(name)
        return current if before.keys() <= current.keys() else None


@pytest.mark.timeout(600)
@thorough_only
def test_exception_restarts_only_actors_named_by_strategy():
    with FaultInjectingCluster() as cluster:
        cluster.start_submitting(2, 600)
        for role, kind in CASES if THOROUGH else CASES[:2]:
            leader = cluster.wait_for_leader()
            name = leader if role == LEADER else next(item for item in cluster.members if item != leader)
            assert cluster.inject_exception(name, kind) == supervision_tree.expected_restarts(kind.process), (
                f"{kind} on {name}"
            )
        acknowledged = [item.job_id for rows in cluster.stop_submitting() for item in rows if item.job_id]
        assert len(acknowledged) > 20
        assert len(acknowledged) == len(set(acknowledged))
        cluster.wait_until("all acknowledged jobs are listed", lambda: set(acknowledged) <= set(cluster.job_ids()))

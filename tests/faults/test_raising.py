"""Processes of a real cluster raise at a message, one by one, while clients submit through Debian's libslurm."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.faults import tree
from tests.faults.controllers import Controllers, why_not
from tests.raising import Kind
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import THOROUGH, thorough_only

LEADER, FOLLOWER = "leader", "follower"
CASES = (
    (LEADER, Kind("flurm_job_manager", "call", "Request(SubmitJob)")),
    (FOLLOWER, Kind("flurm_consensus", "cast", "Received(AppendEntries)")),
    (LEADER, Kind("flurm_state_manager", "cast", "Committed")),
    (LEADER, Kind("flurm_state_manager", "call", "Request(ApplyPlan)")),
    (FOLLOWER, Kind("flurm_state_manager", "cast", "Committed")),
    (LEADER, Kind("flurm_node_manager", "info", "Sent(Task)")),
    (LEADER, Kind("flurm_queue_manager", "call", "QueueOrder(Cluster)")),
    (LEADER, Kind("flurm_scheduler_engine", "info", "Response(plan)")),
    (LEADER, Kind("flurm_sched_backfill", "call", "MakePlan(Cluster)")),
    (LEADER, Kind("flurm_tracer", "cast", "Spans")),
    (FOLLOWER, Kind("flurm_health_checker", "info", "check")),
    (LEADER, Kind("flurm_consensus", "cast", "Received(AppendReply)")),
)
"""The last one has another controller lead."""

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(why_not() is not None, reason=str(why_not()))]


class Raising(Controllers):
    """Controllers whose processes raise when they are told to."""

    def start(self, name: str, code: Path | None = None) -> None:
        super().start(name, code or Path(__file__).with_name("raising"))

    def pids(self, name: str) -> dict[str, str]:
        """The processes of a controller, by name."""
        found, rows = {}, json.loads(self.flurm(f"tree --json --config {self.config_of(name)}"))
        while rows:
            row: dict[str, Any] = rows.pop()
            rows += row["children"]
            if row["name"] and row["status"] == "running":
                found[row["name"]] = row["pid"]
        return found

    def have_raise(self, name: str, kind: Kind) -> set[str]:
        """Have a process of a controller raise once; returns the names that belong to other processes afterwards."""
        before, order = self.pids(name), f"{CLUSTER_DIR}/{name}.raise"
        self.sandbox.write(order, str(kind))
        work = f"sbatch -o /dev/null --wrap true; test -e {order} || echo raised"
        self.await_that(f"{kind} on {name}", lambda: self.command(work).endswith("raised"))
        after = self.await_that("the tree is whole", lambda: self._whole(name, before))
        return {process for process, pid in after.items() if before[process] != pid}

    def _whole(self, name: str, before: dict[str, str]) -> dict[str, str] | None:
        now = self.pids(name)
        return now if before.keys() <= now.keys() else None


@pytest.mark.timeout(600)
@thorough_only
def test_who_raises_in_a_cluster_restarts_alone_or_with_whom_the_strategy_names():
    with Raising() as cluster:
        cluster.begin_submitting(2, 600)
        for role, kind in CASES if THOROUGH else CASES[:2]:
            leader = cluster.await_leader()
            name = leader if role == LEADER else next(each for each in cluster.members if each != leader)
            assert cluster.have_raise(name, kind) == tree.restarted(kind.process), f"{kind} on {name}"
        acknowledged = [each.job_id for rows in cluster.end_submitting() for each in rows if each.job_id]
        assert len(acknowledged) > 20
        assert len(acknowledged) == len(set(acknowledged))
        cluster.await_that("all acknowledged jobs are listed", lambda: set(acknowledged) <= set(cluster.job_ids()))

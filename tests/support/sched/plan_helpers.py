"""Helpers that `unit/sched/test_plan.py` shares with other test modules."""

from flurm.sched.plan import Plan, plan
from flurm.sched.queue import queue_order
from tests.support.sched.builders import ClusterBuilder

EASY, CONSERVATIVE = 1, 50


def plan_cycle(cluster: ClusterBuilder, now_s: int = 0, depth: int = EASY) -> Plan:
    """Compute one scheduling cycle without applying it."""
    return plan(cluster.state, queue_order(cluster.state, now_s), now_s, depth=depth)


def started_ids(result: Plan) -> list[int]:
    return [start.job_id for start in result.starts]


def pending_reasons(result: Plan) -> dict[int, str]:
    return {update.job_id: update.text or str(update.reason) for update in result.outlooks}

"""The decision whether job launches fail in general, as opposed to those of one user or on one node."""

from typing import NamedTuple

from flurm.controller.agent.tasks import LaunchOutcome

MIN_FAILURES = 3
MAX_FAILURES = 100
EXPIRY_S = 300.0


class LaunchFailure(NamedTuple):
    """One failed attempt to launch a batch job."""

    outcome: LaunchOutcome
    node: str
    uid: int
    reason: str
    at_s: float


class LaunchHealth:
    """The batch launches that have failed since the last successful one. The node agent is the only writer."""

    def __init__(self) -> None:
        """Start with no failures."""
        self._failures: tuple[LaunchFailure, ...] = ()
        self._last_accepted: tuple[int, float] = (0, float("-inf"))
        """The user and the time of the last successful launch."""

    def record(self, outcome: LaunchOutcome, node: str, uid: int, reason: str, now_s: float) -> None:
        """Record one attempt to launch a job of the user `uid`."""
        if outcome is LaunchOutcome.ACCEPTED:
            self._failures, self._last_accepted = (), (uid, now_s)
        else:
            self._failures = (*self._failures[1 - MAX_FAILURES :], LaunchFailure(outcome, node, uid, reason, now_s))

    def problem(self, total_nodes: int, slurm_uid: int, now_s: float) -> str | None:
        """Return a description of the recent failures, unless one user's jobs or a few nodes can explain them.

        An unusual job can cause an exception in the controller. Such exceptions therefore count by themselves only for
        the jobs of root and SlurmUser (`slurm_uid`), who may be the only user and can stop the controller anyway.
        """
        failures = [failure for failure in self._failures if now_s - failure.at_s < EXPIRY_S]
        faulty_nodes = {failure.node for failure in failures if failure.outcome is LaunchOutcome.NODE_FAULT}
        uids = [failure.uid for failure in failures if failure.outcome is not LaunchOutcome.NODE_FAULT]
        internal_errors = sum(
            failure.outcome is LaunchOutcome.CONTROLLER_FAULT and failure.uid in (0, slurm_uid) for failure in failures
        )
        accepted_uid, accepted_s = self._last_accepted
        works_for_others = accepted_uid not in uids and now_s - accepted_s < EXPIRY_S
        if (
            (len(uids) >= MIN_FAILURES and len(set(uids)) > 1)
            or (internal_errors >= MIN_FAILURES and not works_for_others)
            or (faulty_nodes and len(faulty_nodes) >= min(MIN_FAILURES, total_nodes))
        ):
            return f"every recent job launch failed, the last on node {failures[-1].node}: {failures[-1].reason}"
        return None

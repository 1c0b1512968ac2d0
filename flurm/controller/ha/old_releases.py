"""Reports controllers that are too old to run beside this one.

A leader of this release activates `OLDEST_LIVE_VERSION` as soon as a majority supports it. If the cluster has a leader
and stays at an older version, that leader or most of its followers run a release before 0.5.0.
"""

import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.names import CONSENSUS
from flurm.core.versions import OLD_PEERS_ADVICE
from flurm.otp import SystemPort
from flurm.raft.events import TransferLeadership

REPORT_INTERVAL_S = 10.0

log = structlog.get_logger(__name__)


class OldReleaseMonitor:
    """A periodic check that logs why this controller does not serve, and leaves the leadership to one that can."""

    def __init__(self, system: SystemPort[BaseEnvironment]) -> None:
        """Set up the check, which `tick` runs."""
        self._system = system
        self._report_due_s: float | None = None

    def tick(self) -> None:
        """Report at intervals for as long as the cluster is held at an old state machine version."""
        env = self._system.env
        published, now_s = env.published, env.clock.monotonic()
        if not published.is_held_at_old_version:
            self._report_due_s = None
        elif self._report_due_s is None:
            self._report_due_s = now_s + REPORT_INTERVAL_S
        elif now_s >= self._report_due_s:
            self._report_due_s = now_s + REPORT_INTERVAL_S
            log.error(f"refusing clients: {OLD_PEERS_ADVICE}", machine_version=published.cluster.machine_version)
            if published.leader == env.config.member_name:
                self._system.cast(CONSENSUS, TransferLeadership())

"""The actor that grants and expires the leases of fenced runs (`flurm.core.fencing`).

Casts: LeaseRenewal from the job manager, whose caller gets a LeaseReply or None; BecameActiveLeader.
Infos: Tick.
Effects: proposes the expiry of leases, has nodes prompted to renew, and publishes `lease_check`.
"""

import structlog

from flurm.controller import messages as m
from flurm.controller.leases import LeaseService
from flurm.controller.names import NODE_AGENT
from flurm.controller.published import LeaseCheck
from flurm.controller.worker import Worker
from flurm.core.commands import LeaseExpired
from flurm.core.effects import PromptRenewal

Message = m.LeaseRenewal | m.BecameActiveLeader | m.Tick

log = structlog.get_logger(__name__)


class LeaseManager(Worker[Message, LeaseService]):
    """Renews the leases of fenced jobs, and expires those that their nodes stop renewing."""

    task = "checking the leases of fenced jobs"
    tick_s = 1.0
    takes_over = True

    def initial_state(self) -> LeaseService:
        """Start without a grant table."""
        return LeaseService()

    def handle(self, message: Message, leases: LeaseService) -> None:
        """Answer a node's request, or do the work that is due."""
        match message:
            case m.LeaseRenewal(call, reply_to):
                reply = None
                try:
                    reply = leases.renew(call, self.published, self.monotonic_s())
                finally:  # None makes the node ask again.
                    self.reply(reply_to, reply)
            case m.BecameActiveLeader() | m.Tick():
                if self.can_propose_periodic:
                    self._check(leases)
            case _:
                m.reject_unknown(message)

    def _check(self, leases: LeaseService) -> None:
        now_s, term = int(self.now_s()), self.published.applied.term
        work = leases.check(self.published, self.monotonic_s(), now_s)
        self.published.lease_check = LeaseCheck(term, now_s, frozenset(work.maybe_frozen))
        for command in work.commands:
            if isinstance(command, LeaseExpired):
                log.warning("nodes did not renew a fenced job's lease", lease=command.lease_id, nodes=command.nodes)
            self.propose(command)
        if work.prompts:
            self.cast(NODE_AGENT, m.ExecuteEffects((PromptRenewal(tuple(sorted(work.prompts))),)))

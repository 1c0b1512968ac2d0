"""The actor that proposes the commands that are due at a time of day or after a time slice.

Casts: BecameActiveLeader. Infos: Tick.
Effects: proposes the commands of `flurm.sched.local_time`, and a new leader's first PowerSaveTick.
"""

from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.core.commands import PowerSaveTick
from flurm.sched.local_time import due_calendar_commands

Message = m.BecameActiveLeader | m.Tick


class Calendar(Worker[Message, None]):
    """Advances reservations, crontabs, gang scheduling and power saving as time passes."""

    task = "updating reservations, crontabs and gang scheduling"
    tick_s = 1.0
    takes_over = True

    def handle(self, message: Message, state: None) -> None:
        """Propose the commands that are due."""
        now_s = int(self.now_s())
        match message:
            case m.BecameActiveLeader():
                if self.cluster.settings.power is not None:
                    self.propose(PowerSaveTick(now_s=now_s, is_new_leader=True))
            case m.Tick():
                if self.can_propose_periodic:
                    for command in due_calendar_commands(self.cluster, now_s, self.published.active_since_s):
                        self.propose(command)
            case _:
                m.reject_unknown(message)

"""The actor that detects the controller events of strigger(1).

Casts: BecameActiveLeader. Infos: Tick.
Effects: proposes ControllerEvent if any trigger is set.
"""

import msgspec

from flurm.controller import messages as m
from flurm.controller.scripts import backup_controllers
from flurm.controller.worker import Worker
from flurm.core.commands import ControllerEvent
from flurm.core.records.triggers import TriggerKind

PRIMARY_LEADS = TriggerKind.PRI_CTLD_RES_OP | TriggerKind.PRI_CTLD_RES_CTRL
BACKUP_LEADS = TriggerKind.PRI_CTLD_FAIL | TriggerKind.BU_CTLD_AS_CTRL

Message = m.BecameActiveLeader | m.Tick


class State(msgspec.Struct):
    """The backup controllers that are unreachable, tracked only while a trigger watches for that."""

    unreachable_backups: frozenset[str] | None = None


class TriggerMonitor(Worker[Message, State]):
    """Fires triggers when a controller takes over, fails or comes back."""

    task = "checking controller event triggers"
    tick_s = 1.0
    takes_over = True

    def initial_state(self) -> State:
        """Start without knowledge of the other controllers."""
        return State()

    def handle(self, message: Message, state: State) -> None:
        """Fire the triggers for this controller taking control, or for a change among the backups."""
        env = self.system.env
        match message:
            case m.BecameActiveLeader():
                self._fire(PRIMARY_LEADS if env.config.member_name == env.config.primary_name else BACKUP_LEADS)
            case m.Tick():
                if self.can_propose_periodic:
                    unreachable = backup_controllers.unreachable_backups(self.cluster, env.config, env.peers)
                    self._fire(backup_controllers.triggers_for_change(state.unreachable_backups, unreachable))
                    state.unreachable_backups = unreachable
            case _:
                m.reject_unknown(message)

    def _fire(self, kinds: TriggerKind) -> None:
        if kinds and self.cluster.triggers:
            self.propose(ControllerEvent(now_s=int(self.now_s()), kinds=int(kinds)))

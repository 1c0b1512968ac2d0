"""The actor that schedules HealthCheckProgram and the built-in health checks on the nodes.

Casts: Reconfigured from the application. Infos: its own timers.
Effects: asks the agent to send the requests.
"""

import msgspec

from flurm.bridge.nodes.health_reports import are_checks_on, nodes_to_check
from flurm.bridge.nodes.prologs_health_checks import health_check_schedule
from flurm.controller import messages as m
from flurm.controller.agent.messages import StartTasks
from flurm.controller.agent.tasks import AgentTask, TaskKind
from flurm.controller.names import NODE_AGENT
from flurm.controller.worker import Worker
from flurm.otp import TimerRef

HEALTH_TICK_S = 5.0
"""The delay before the first health check, and the polling interval while none is configured."""


class ProgramDue(msgspec.Struct, frozen=True):
    """Timer message: run HealthCheckProgram on the nodes whose turn it is."""


class BuiltinChecksDue(msgspec.Struct, frozen=True):
    """Timer message: run the built-in checks on this second's share of the nodes."""


Message = ProgramDue | BuiltinChecksDue | m.Reconfigured


class State(msgspec.Struct):
    """The timer for HealthCheckProgram, and how far each kind of check has cycled through the nodes."""

    timer: TimerRef
    last_checked: str = ""
    builtin_ticks: int = 0


class HealthScheduler(Worker[Message, State]):
    """Asks nodes to run HealthCheckProgram and the built-in health checks when those are due."""

    task = "scheduling node health checks"

    def initial_state(self) -> State:
        """Start both timers."""
        self._start_builtin_timer()
        return State(self.send_after(HEALTH_TICK_S, ProgramDue()))

    def handle(self, message: Message, state: State) -> None:
        """Start the checks that are due, or apply a shorter interval."""
        match message:
            case ProgramDue():
                tick_s = HEALTH_TICK_S
                try:
                    tick_s = self._run_program(state)
                finally:
                    state.timer = self.send_after(tick_s, message)
            case BuiltinChecksDue():
                self._start_builtin_timer()
                self._run_builtin_checks(state)
            case m.Reconfigured():
                tick_s = health_check_schedule(self.system.env.config).tick_s or HEALTH_TICK_S
                state.timer = self.shorten_timer(state.timer, tick_s, ProgramDue())
            case _:
                m.reject_unknown(message)

    def _run_program(self, state: State) -> float:
        """Start the health checks that are due, and return the currently configured delay to the next round."""
        checks, cluster = health_check_schedule(self.system.env.config), self.cluster
        if checks.interval_s and self.published.is_active_leader:
            names = checks.due_nodes(cluster, state.last_checked)
            self.cast(NODE_AGENT, StartTasks([AgentTask(TaskKind.HEALTH, name) for name in names]))
            state.last_checked = checks.last_in_batch(cluster, state.last_checked)
        return checks.tick_s or HEALTH_TICK_S

    def _start_builtin_timer(self) -> None:
        config = self.system.env.config
        self.send_after(1.0 if config.quarantine or config.gpu_health_check else HEALTH_TICK_S, BuiltinChecksDue())

    def _run_builtin_checks(self, state: State) -> None:
        config, cluster = self.system.env.config, self.cluster
        if are_checks_on(cluster, config) and self.published.is_active_leader:
            if names := list(nodes_to_check(cluster, config.quarantine_check_interval, state.builtin_ticks)):
                self.cast(NODE_AGENT, StartTasks([AgentTask(TaskKind.BUILTIN_CHECKS, name) for name in names]))
            state.builtin_ticks += 1

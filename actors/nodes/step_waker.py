"""The actor that lets more of a job's waiting sruns retry, once its steps have stopped changing.

Casts: WakeMoreSruns from the agent. Infos: StepDebounce.
Effects: proposes WakeWaitingSteps.
"""

import msgspec

from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.core.commands import WakeWaitingSteps
from flurm.core.effects import WakeMoreSruns
from flurm.core.records.steps import NO_STEPS, JobSteps

STEP_DEBOUNCE_S, MAX_DEBOUNCE_CHECKS = 0.1, 10
"""More waiting sruns are woken once the job's steps have been unchanged for this long, or after this many checks."""


class StepDebounce(msgspec.Struct, frozen=True):
    """Timer message: check whether a job's steps have stopped changing."""

    job_id: int
    steps: JobSteps
    checks: int = 1


Message = WakeMoreSruns | StepDebounce


class StepWaker(Worker[Message, set[int]]):
    """Wakes sruns that wait for room in their job's allocation."""

    task = "waking sruns that wait to start a step"

    def initial_state(self) -> set[int]:
        """Start with an empty set of the jobs that have a timer."""
        return set()

    def handle(self, message: Message, debouncing: set[int]) -> None:
        """Start a job's timer, or wake its sruns when that expires."""
        match message:
            case WakeMoreSruns(job_id):
                if job_id not in debouncing:
                    debouncing.add(job_id)
                    self.send_after(STEP_DEBOUNCE_S, StepDebounce(job_id, self.cluster.steps.get(job_id, NO_STEPS)))
            case StepDebounce():
                self._wake_if_settled(message, debouncing)
            case _:
                m.reject_unknown(message)

    def _wake_if_settled(self, debounce: StepDebounce, debouncing: set[int]) -> None:
        steps = self.cluster.steps.get(debounce.job_id, NO_STEPS)
        if steps is not debounce.steps and debounce.checks < MAX_DEBOUNCE_CHECKS:
            self.send_after(STEP_DEBOUNCE_S, StepDebounce(debounce.job_id, steps, debounce.checks + 1))
            return
        debouncing.discard(debounce.job_id)
        needs_retry = steps.queue_needs_ports or not all(waiter.is_notified for waiter in steps.waiting)
        if self.published.is_active_leader and needs_retry:
            self.propose(WakeWaitingSteps(debounce.job_id, now_s=int(self.now_s())))

"""The actor that runs the controller's hook programs, such as PrologSlurmctld, MailProg and trigger programs.

Casts: ProgramsChanged from the state manager; BecameActiveLeader.
Infos: Tick; the exit of a program or of the script runner process.
Effects: starts and kills programs to match `Cluster.programs`, and proposes their results.
"""

from typing import Any

from flurm.controller import messages as m
from flurm.controller.scripts.runner import ProgramResult, ProgramRunner, ScriptdExited
from flurm.controller.worker import Worker
from flurm.core.effects import ProgramsChanged

Message = ProgramsChanged | m.BecameActiveLeader | m.Tick | ProgramResult | ScriptdExited


class HookRunner(Worker[Message, ProgramRunner]):
    """Runs the site's programs on the leader: PrologSlurmctld, EpilogSlurmctld, mail and triggers."""

    task = "running controller hook programs"
    tick_s = 1.0
    takes_over = True
    essential = (ProgramResult,)

    def initial_state(self) -> ProgramRunner:
        """Stop the programs of a predecessor that was killed, and create a new runner."""
        system, pid = self.system, self.pid
        env = system.env
        if env.programs is not None:
            env.programs.stop()
        env.programs = ProgramRunner(
            lambda: env.config,
            lambda message: system.info(pid, message),
            env.script_runner_factory,
            lambda digest: env.store.blobs.get(digest),
        )
        return env.programs

    def handle(self, message: Message, runner: ProgramRunner) -> None:
        """Keep the running programs in line with the cluster state."""
        match message:
            case ProgramsChanged():
                self._sync(runner)
            case m.BecameActiveLeader():
                runner.stop()  # Programs from this controller's earlier term are restarted.
                self._sync(runner)
            case m.Tick():
                if self.can_propose_periodic:
                    self.for_each(runner.due_retries(self.now_s()), self.propose)
                self._sync(runner)
            case ProgramResult():
                self._on_result(message, runner)
            case ScriptdExited():
                runner.on_scriptd_exit(message)
            case _:
                m.reject_unknown(message)

    def _sync(self, runner: ProgramRunner) -> None:
        if not self.published.is_active_leader:
            runner.stop()
        elif self.published.is_configured_leader:
            runner.reconcile(self.cluster)

    def _on_result(self, result: ProgramResult, runner: ProgramRunner) -> None:
        if runner.is_unrunnable(result):
            self.system.env.failures.report("starting site-configured programs", result.error or "")
        command = runner.on_result(result, self.cluster, self.now_s())
        if command is not None and self.published.is_active_leader:
            self.propose(command)

    def terminate(self, reason: Any, state: ProgramRunner) -> None:
        """Stop the running programs."""
        state.stop()

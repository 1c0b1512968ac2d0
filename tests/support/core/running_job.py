"""A `World` with one running job, in which tests create steps."""

from typing import Any

from flurm.core import commands as c
from flurm.core.effects import (
    Reply,
    StepCreated,
)
from flurm.core.records.steps import NO_STEPS, Step, StepSpec
from tests.support.core.world import ALICE, World


class RunningJob(World):
    """A `World` with one running job of Alice's that fills the cluster. `id` is the job's ID."""

    def __init__(self, nodes: int = 2, cpus: int = 2, **options: Any) -> None:
        super().__init__(nodes=nodes, cpus=cpus)
        all_cpus = nodes * cpus
        self.id = self.start(min_nodes=nodes, num_tasks=all_cpus, min_cpus=all_cpus, **options)

    def request_step(self, user: int = ALICE, job: int | None = None, **spec: Any) -> Reply:
        """Request a step as `srun --exact` does and return the reply. `tasks` is -n and `nodes` is -N."""
        tasks, nodes = spec.pop("tasks", 1), spec.pop("nodes", 1)
        spec = {"num_tasks": tasks, "cpus": tasks, "min_nodes": nodes, "max_nodes": nodes} | spec
        return self.do(
            c.CreateStep(now_s=self.now_s, user_id=user, job_id=self.id if job is None else job, spec=StepSpec(**spec))
        )

    def step(self, **spec: Any) -> Step:
        """Request a step, assert that it starts and return its record."""
        reply = self.request_step(**spec)
        assert isinstance(reply, StepCreated), reply
        created = self.steps.find(reply.step_id)
        assert created is not None
        return created

    def end_step(self, step: Step, first: int = 0, last: int | None = None, status: int = 0) -> Reply:
        """Report that a step has ended on its nodes `first` to `last`, by default on all."""
        last = len(step.shares) - 1 if last is None else last
        return self.do(
            c.StepEnded(now_s=self.now_s, job_id=self.id, step_id=step.id, first=first, last=last, exit_status=status)
        )

    @property
    def steps(self):
        return self.cluster.steps.get(self.id, NO_STEPS)

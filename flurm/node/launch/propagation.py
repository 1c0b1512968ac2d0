"""The site's rules for passing a submitter's resource limits and priority on to a step."""

import re
from collections.abc import Iterable

import msgspec

from flurm.node.launch.plan_types import StepPlan
from flurm.slurm.launch.environment import SubmittedEnvironment, parse_submitted_environment

_NICE = re.compile(r"-?[0-9]{1,2}")


class Propagation(msgspec.Struct, frozen=True):
    """The site's settings for passing the submitter's resource limits and nice value to tasks.

    The fields are PropagateResourceLimits, PropagateResourceLimitsExcept (which takes precedence) and
    PropagatePrioProcess.
    """

    limits: tuple[str, ...] = ("ALL",)
    exceptions: tuple[str, ...] = ()
    priority: int = 0

    def apply_to(self, plan: StepPlan, environment: Iterable[str], daemon_nice: int) -> None:
        """Set a plan's resource limits and nice value. The default settings leave it unchanged."""
        if self != DEFAULT_PROPAGATION:
            submitted = parse_submitted_environment(environment)
            plan["limits"] = self.propagated_limits(submitted)
            plan["nicer_by"] = self.nice_increment(submitted, plan["uid"], daemon_nice)

    def propagated_limits(self, submitted: SubmittedEnvironment) -> dict[str, int]:
        """Return the submitter's soft limits that apply to the tasks."""
        return {
            name: soft
            for name, soft in submitted.limits.items()
            if name in submitted.explicit_limits or self._propagates(name)
        }

    def nice_increment(self, submitted: SubmittedEnvironment, uid: int, daemon_nice: int) -> int:
        """Return the amount a task adds to flurmd's nice value. It can be negative only for root."""
        if not self.priority:
            return 0
        text = submitted.variables.get("SLURM_PRIO_PROCESS", "")
        increment = int(text) - daemon_nice if _NICE.fullmatch(text) else 0
        return increment if uid == 0 else max(increment, int(self.priority == 2))

    def _propagates(self, limit: str) -> bool:
        """Return whether the site's settings propagate the named resource limit."""
        if self.exceptions:
            return {"ALL", limit}.isdisjoint(self.exceptions)
        return not {"ALL", limit}.isdisjoint(self.limits)


DEFAULT_PROPAGATION = Propagation()

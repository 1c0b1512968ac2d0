"""The scheduler plugin actor. One runs for each of fifo, backfill, fairshare and a site's policies.

Arguments: `policy`, the "module:Class" of a flurm.sched.policies.Policy.
Calls: MakePlan -> Plan, PlanFailed or None.
Effects: none. A policy is pure, and the engine proposes its decisions.
Errors: a policy that raises is skipped and recreated without a crash. The cause usually persists into the next cycle,
and endless restarts would bring down the supervisors.
"""

import importlib
import sys
import threading
from collections.abc import Iterable, Mapping
from importlib.metadata import entry_points
from pkgutil import resolve_name
from typing import Any

import msgspec
import structlog

from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.otp import GenServer, Ok, Reply, Sender
from flurm.sched.policies import Policy, run_policy
from flurm.util.os_errors import describe_error

BUILTIN_PLUGINS = {
    "flurm_sched_fifo": "flurm.sched.policies:Fifo",
    "flurm_sched_backfill": "flurm.sched.policies:Backfill",
    "flurm_sched_fairshare": "flurm.sched.policies:Fairshare",
}
CACHING_PACKAGES = ("flurm.sched.", "flurm.core.select.", "flurm.core.policy.")
"""The packages whose results a policy caches between cycles."""

log = structlog.get_logger(__name__)
_invalidate_lock = threading.Lock()
"""`importlib.invalidate_caches` raises KeyError if two threads call it at once."""


def installed_plugins() -> dict[str, str]:
    """Return the "module:Class" of each policy in the `flurm.schedulers` entry point group, by name."""
    with _invalidate_lock:
        importlib.invalidate_caches()  # A plugin may have been installed since this process started.
    return {entry_point.name: entry_point.value for entry_point in entry_points(group="flurm.schedulers")}


def create_policies(names: Iterable[str], site_plugins: Mapping[str, str]) -> list[Policy]:
    """Create new instances of the named scheduling policies for a trial run.

    `site_plugins` maps the names of the site's policies to "module:Class". Raises KeyError for an unknown name.
    """
    return [resolve_name({**BUILTIN_PLUGINS, **site_plugins}[name])() for name in names]


class State(msgspec.Struct):
    """A scheduling policy, which may cache results from earlier cycles, and its count of plans."""

    policy: Policy
    plans: int = 0


class SchedulerPlugin(GenServer[ControllerEnvironment]):
    """An actor that runs one scheduling policy for the scheduler engine."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Instantiate the scheduling policy that `args["policy"]` names as "module:Class"."""
        return Ok(State(self._with_new_planner(resolve_name(args["policy"])())))

    def _with_new_planner(self, policy: Policy) -> Policy:
        """Make a policy run in short cycles if it can, without any earlier results, and return it."""
        if isinstance(policy, Policy):  # A plugin may also be any other class with a `plan` method.
            policy.limit_cycle_time(self.system.monotonic_s)
            policy.give_way_to_events(lambda: self.system.env.published.cluster)
        return policy

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer MakePlan with the policy's plan. If the policy raises, recreate it and reply PlanFailed."""
        match request:
            case m.MakePlan(cluster, order, now_s):
                if request.from_scratch:
                    self._with_new_planner(state.policy)
                try:
                    plan = run_policy(state.policy, cluster, order, now_s)
                except Exception as error:
                    log.exception("scheduler plugin raised an exception", plugin=self.name)
                    return Reply(m.PlanFailed(describe_error(error)), self._reset_policy(state))
                return Reply(plan, State(state.policy, state.plans + 1))
        raise NotImplementedError(repr(request))

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        """Return the modules whose hot upgrade requires a new instance of the scheduling policy."""
        policy_modules = (cls.__module__ for cls in type(state.policy).__mro__ if issubclass(cls, Policy))
        return (*policy_modules, *[name for name in sys.modules.copy() if name.startswith(CACHING_PACKAGES)])

    def code_change(self, old_vsn: Any, state: State, extra: Any) -> State:
        """Recreate the policy, because its caches may be wrong for the new code."""
        return self._reset_policy(state)

    def _reset_policy(self, state: State) -> State:
        """Return a state with a new instance of the scheduling policy, which discards its caches."""
        return State(self._with_new_planner(type(state.policy)()), state.plans)

    def format_status(self, state: State) -> Any:
        """Return the scheduling policy's class name and the number of plans that it has made."""
        return {"policy": type(state.policy).__name__, "plans": state.plans}

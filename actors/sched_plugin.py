"""Scheduler plugin process: a policy, asked for plans. One process each for fifo, backfill, fairshare and a site's own.

Args     policy: "module:Class", a flurm.sched.policies.Policy
Calls    MakePlan -> flurm.sched.plan.Plan | NoPlan | None
Effects  none: a policy is pure, the engine proposes what it decides
Errors   a policy that raises is passed over and begins afresh: what makes one raise is mostly there in the next cycle
         too, and restarts without end would take the supervisors along
"""

from __future__ import annotations

import importlib
import sys
import threading
from collections.abc import Iterable, Mapping
from importlib.metadata import entry_points
from pkgutil import resolve_name
from typing import Any

import msgspec
import structlog

from actors import messages as m
from flurm.os_errors import in_words
from flurm.otp import GenServer, Ok, Reply, Sender
from flurm.sched.policies import Policy

BUILT_IN = {
    "flurm_sched_fifo": "flurm.sched.policies:Fifo",
    "flurm_sched_backfill": "flurm.sched.policies:Backfill",
    "flurm_sched_fairshare": "flurm.sched.policies:Fairshare",
}
REMEMBERING = ("flurm.sched.", "flurm.core.places.", "flurm.core.policy.")
"""Packages of whose work a policy keeps something from one pass to the next."""

log = structlog.get_logger(__name__)
_invalidating = threading.Lock()
"""Python raises KeyError where two threads do that at once."""


def installed() -> dict[str, str]:
    """The policies of other packages, by name (entry point group `flurm.schedulers`)."""
    with _invalidating:
        importlib.invalidate_caches()  # one may have been installed since this process began
    return {point.name: point.value for point in entry_points(group="flurm.schedulers")}


def policies_of(names: Iterable[str], others: Mapping[str, str]) -> list[Policy]:
    """New ones, for whoever tries something out. Raises KeyError."""
    return [resolve_name({**BUILT_IN, **others}[name])() for name in names]


class State(msgspec.Struct):
    """The policy, which may remember what it has worked out of earlier snapshots."""

    policy: Policy
    plans: int = 0


class SchedulerPlugin(GenServer):
    """Answers the engine with what its policy decides."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        return Ok(State(resolve_name(args["policy"])()))

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        match request:
            case m.MakePlan(cluster, order, now_s):
                try:
                    plan = state.policy.plan(cluster, order, now_s)
                except Exception as error:
                    log.exception("scheduler plugin raised an exception", plugin=self.name)
                    return Reply(m.NoPlan(in_words(error)), self._afresh(state))
                return Reply(plan, State(state.policy, state.plans + 1))
        raise NotImplementedError(repr(request))

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        own = (cls.__module__ for cls in type(state.policy).__mro__ if issubclass(cls, Policy))
        return (*own, *[name for name in sys.modules.copy() if name.startswith(REMEMBERING)])

    def code_change(self, old_vsn: Any, state: State, extra: Any) -> State:
        """What the old code remembered may be wrong for the new one."""
        return self._afresh(state)

    def _afresh(self, state: State) -> State:
        return State(type(state.policy)(), state.plans)

    def format_status(self, state: State) -> Any:
        return {"policy": type(state.policy).__name__, "plans": state.plans}

"""Makes every actor raise once for each kind of message that it handles.

Only the expected processes may restart, and no job may be lost.
"""

import random
from collections.abc import Iterator
from typing import Any

import pytest

from flurm.otp import Supervisor
from flurm.otp.specs import resolve_start
from flurm.simulation.tree.controller import TREE_SPEC
from tests.support.exception_injection import ANY_HANDLER, InjectionPoint, find_handled_messages
from tests.support.simulation.exception_injection import Injection, InjectionSimulation, run_with_injections
from tests.thorough import thorough_only

pytestmark = thorough_only


def actor_classes(supervisor: Supervisor) -> Iterator[type[Any]]:
    """Yield the class of every worker under a supervisor."""
    for child in supervisor.children:
        start = resolve_start(child.start)
        if isinstance(start, Supervisor):
            yield from actor_classes(start)
        else:
            yield start


def choose_injections(baseline: InjectionSimulation) -> list[Injection]:
    """Return two injections per message kind: one before and one after the message is handled."""
    rng = random.Random(1)
    return [
        Injection(kind, rng.choice(baseline.eligible[kind]), when)
        for kind in sorted(baseline.eligible)
        for when in InjectionPoint
    ]


def find_problems(world: InjectionSimulation) -> list[str]:
    """Return a finished simulation's invariant violations and the injections that did not fire."""
    return [*world.checker.violations, *(f"has not raised: {injection}" for injection in world.pending_injections)]


def test_scenario_covers_every_message_kind_of_every_actor():
    seen = {
        (actor, *handler)
        for actor, method, message in run_with_injections().covered_handlers
        for handler in ((method, message), (method, "*"), (ANY_HANDLER, message))
    }
    known = {(actor, *handler) for actor in actor_classes(TREE_SPEC) for handler in find_handled_messages(actor)}
    unseen = known - seen
    assert known and unseen == set(), "extend SCENARIO or EXTRA_MESSAGES to cover these, or change the seed"


@pytest.mark.timeout(1800)
def test_every_process_raises_once_at_each_kind_of_message():
    """Messages that occur only after an exception are covered by injecting both exceptions in turn."""
    baseline = run_with_injections()
    assert find_problems(baseline) == []
    scenarios = [(injection,) for injection in choose_injections(baseline)]
    tried, failed = {injection.kind for (injection,) in scenarios}, {}
    for scenario in scenarios:
        world = run_with_injections(*scenario)
        failed |= {scenario: find_problems(world)} if find_problems(world) else {}
        for kind in sorted(world.eligible.keys() - tried):
            tried.add(kind)
            scenarios.append((*scenario, Injection(kind, world.eligible[kind][0])))
    assert failed == {}

"""Every process raises once at each kind of message that it handles: only who has to restarts, and no job is lost."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from actors.state_manager import SNAPSHOT_RESTED
from flurm.otp import Supervisor
from flurm.otp.specs import resolve
from flurm.simulation.tree.controller import TREE
from tests.raising import When, taken
from tests.sim.raised import Plant, RaisingWorld, run
from tests.thorough import thorough_only

SAMPLE = 8


def actors(supervisor: Supervisor) -> Iterator[type[Any]]:
    """Every class of process below a supervisor."""
    for child in supervisor.children:
        start = resolve(child.start)
        if isinstance(start, Supervisor):
            yield from actors(start)
        else:
            yield start


def plants(seen: RaisingWorld) -> list[Plant]:
    """For each kind a message at which to raise before it is handled, and one at which to raise after that."""
    chance = random.Random(1)
    return [Plant(kind, chance.choice(seen.eligible[kind]), when) for kind in sorted(seen.eligible) for when in When]


def wrong(world: RaisingWorld) -> list[str]:
    """What must not be, after processes have raised."""
    return [*world.watch.violations, *(f"has not raised: {plant}" for plant in world.left)]


def test_every_kind_of_message_that_an_actor_knows_is_handled_in_the_run():
    seen = {(actor, *each) for actor, way, message in run().taken for each in ((way, message), (way, "*"))}
    known = {(actor, *each) for actor in actors(TREE) for each in taken(actor)}
    unseen = {each for each in known - seen if each[2] != SNAPSHOT_RESTED}  # takes 10,000 jobs: test_many_jobs.py
    assert known and unseen == set(), "have the story in raised.py bring these about, or take another seed"


@thorough_only
def test_who_raises_once_restarts_alone_or_with_whom_the_strategy_names():
    for plant in random.Random(2).sample(plants(run()), SAMPLE):
        assert wrong(run(plant)) == [], plant


@thorough_only
@pytest.mark.timeout(1800)
def test_every_process_raises_once_at_each_kind_of_message():
    """Also at those that are only sent because somebody has raised: then both raise, one after the other."""
    first = run()
    assert wrong(first) == []
    stories = [(plant,) for plant in plants(first)]
    tried, failed = {plant.kind for (plant,) in stories}, {}
    for story in stories:
        world = run(*story)
        failed |= {story: wrong(world)} if wrong(world) else {}
        for kind in sorted(world.eligible.keys() - tried):
            tried.add(kind)
            stories.append((*story, Plant(kind, world.eligible[kind][0])))
    assert failed == {}

"""The stories of steps in all ways: with the clients of each release, on flurmd and on that release's slurmd."""

from dataclasses import replace

import pytest

from tests.slurm.story import stories
from tests.slurm.test_clients import clusters, play  # noqa: F401 a fixture
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

IN_THE_NODES_WORDS = (
    "srun-ends",
    "srun-steps_are_seen_and_cancelled",
    "steps-in_a_batch_job",
    "attended-a_step_whose_time_is_up",
    "interactive-the_shell_is_on_the_first_node_and_takes_nothing",
)
"""These show what slurmd 26.05 words otherwise than its elders, and than flurmd (docs/flurmd.md)."""


def on(release, daemon, but=()):
    chosen = [story for story in stories() if story.belongs_to(release) and len(story.nodes) > 1]
    chosen = [story for story in chosen if story.name not in but]
    return pytest.mark.parametrize("story", [pytest.param(replace(s, nodes=(daemon,)), id=s.name) for s in chosen])


class TestOldClientsOnFlurmd:
    @on("22.05", "flurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("22.05", story, clusters)


class TestOldClientsOnSlurmd:
    @on("22.05", "slurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("22.05", story, clusters)


@pytest.mark.trixie
class TestNewClientsOnFlurmd:
    @on("24.11", "flurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("24.11", story, clusters)


@pytest.mark.trixie
class TestNewClientsOnSlurmd:
    @on("24.11", "slurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("24.11", story, clusters)


class TestNewestClientsOnFlurmd:
    @on("26.05", "flurmd", but=IN_THE_NODES_WORDS)
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("26.05", story, clusters)


class TestNewestClientsOnSlurmd:
    @on("26.05", "slurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("26.05", story, clusters)

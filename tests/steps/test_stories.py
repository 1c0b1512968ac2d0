"""The stories of steps: on flurmd with the clients of each release, and on slurmd with the releases in turn."""

from dataclasses import replace

import pytest

from tests.slurm.cluster import ALL_RELEASES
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
"""These show what slurmd 26.05 words otherwise than its elders, and than flurmd."""
ON_EVERY_SLURMD = ("stepmgr-steps_run_as_ever", "attended-in_a_terminal", "step_parts-run_as_one")
"""Here slurmd does much by itself, and not the same in each release."""
OF_STEPS = [story for story in stories() if len(story.nodes) > 1]


def releases(story, daemon):
    """Those with which a story is played on a node daemon."""
    own = [each for each in ALL_RELEASES if story.belongs_to(each)]
    if story.name in IN_THE_NODES_WORDS:
        return ["26.05"] if daemon == "slurmd" else [each for each in own if each != "26.05"]
    if daemon == "flurmd" or story.name in ON_EVERY_SLURMD:
        return own
    return [own[OF_STEPS.index(story) % len(own)]]


def on(release, daemon):
    chosen = [story for story in OF_STEPS if release in releases(story, daemon)]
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
    @on("26.05", "flurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("26.05", story, clusters)


class TestNewestClientsOnSlurmd:
    @on("26.05", "slurmd")
    def test_as_under_slurmctld(self, story, clusters):  # noqa: F811
        play("26.05", story, clusters)

"""The stories of steps in all ways: with the clients of each release, on flurmd and on that release's slurmd."""

from dataclasses import replace

import pytest

from tests.slurm.story import stories
from tests.slurm.test_clients import clusters, play  # noqa: F401 a fixture
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


def on(release, daemon):
    chosen = [story for story in stories() if story.belongs_to(release) and len(story.nodes) > 1]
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

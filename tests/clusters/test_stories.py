"""Commands print at several clusters what they print where all is Slurm: Debian's, and FLURM's own."""

import pytest

from tests.clusters import story
from tests.clusters.campus import FLURM, NEWER, OLDER, Campus
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.keys("FederationParameters")
@pytest.mark.parametrize(
    ("name", "alpha", "beta", "keeper", "clients"),
    [
        ("several", FLURM, FLURM, "flurmdbd", OLDER),
        ("several", NEWER, FLURM, NEWER, NEWER),
        ("several", FLURM, OLDER, "flurmdbd", FLURM),
        ("federated", NEWER, NEWER, "flurmdbd", NEWER),
        ("federated", OLDER, OLDER, "flurmdbd", FLURM),
        ("federated", FLURM, FLURM, "flurmdbd", FLURM),
    ],
)
def test_commands_print_what_they_print_under_slurm(name, alpha, beta, keeper, clients):
    release = OLDER if clients == FLURM else clients
    with Campus(story.members(alpha, beta), keeper, clients) as campus:
        assert story.play(name, campus, release) == story.golden(name, release).read_text()

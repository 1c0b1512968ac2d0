"""Generated requests with blocks and segments get the answers that were recorded from Slurm 26.05."""

import json

import pytest

from tests.support.scheduling import block_requests


@pytest.fixture(scope="module")
def answers():
    """Return (Slurm's answer, FLURM's answer) for each request."""
    recorded = json.loads(block_requests.GOLDEN.read_text())
    return [(recorded[request], answer) for request, answer in block_requests.ask_flurm().items()]


def verdict(answer):
    return "starts" if answer.startswith("n") else answer


def test_same_requests_start_wait_and_are_rejected(answers):
    assert len(answers) == 100
    assert [verdict(flurm) for _, flurm in answers] == [verdict(slurm) for slurm, _ in answers]


def test_same_nodes_are_selected(answers):
    assert [flurm for _, flurm in answers] == [slurm for slurm, _ in answers]

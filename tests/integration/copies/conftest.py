"""A lab of three nodes for each test file, which is whole again after each test."""

import re

import pytest

from tests.support.hosts.network import Network
from tests.support.hosts.three_nodes import ThreeNodes


@pytest.fixture(scope="module")
def whole_lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


@pytest.fixture
def lab(whole_lab):
    yield whole_lab
    print(whole_lab.controller.run("flurm status").stdout, *(node.log_tails() for node in whole_lab.nodes))
    whole_lab.controller.check("flurm scancel --me", "alice")
    whole_lab.power_on()


@pytest.fixture
def project(lab, request):
    return lab.project(re.sub(r"\W", "", request.node.name)[-40:])

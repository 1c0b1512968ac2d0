"""Fixtures for a joined cluster whose hosts share no files, and a project on a laptop that is logged in to it."""

import re

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in
from tests.support.hosts.network import Network
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        lab = SeparateHomes(network, controllers=1)
        lab.controllers[0].check("flurm remote enable")
        yield lab


@pytest.fixture(scope="module")
def laptop(lab):
    log_in(laptop := add_laptop(lab.network), lab.controllers[0], "alice")
    return laptop


@pytest.fixture
def project(laptop, request):
    return Project(laptop, re.sub(r"\W", "", request.node.name)[5:45], USER)

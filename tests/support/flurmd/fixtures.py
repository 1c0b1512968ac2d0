"""Fixtures that run one flurmd against a fake controller."""

import pytest

from tests.support.flurmd.cluster import FlurmdCluster
from tests.support.flurmd.site_scripts import SiteScriptsCluster


@pytest.fixture
def cluster():
    cluster = FlurmdCluster()
    cluster.start()
    yield cluster
    cluster.close()


@pytest.fixture
def stopped_cluster():
    cluster = FlurmdCluster()
    yield cluster
    cluster.close()


@pytest.fixture
def site():
    site = SiteScriptsCluster()
    yield site
    site.close()

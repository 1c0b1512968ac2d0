from tests.support.flurmd.fixtures import cluster, site, stopped_cluster  # noqa: F401

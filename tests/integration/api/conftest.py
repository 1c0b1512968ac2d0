from tests.support.api.fixtures import cluster, flurm_cluster_options  # noqa: F401

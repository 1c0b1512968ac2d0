from tests.support.multi_cluster.fixtures import _require_slurm  # noqa: F401

from tests.support.install.fixtures import controller_config, flurm  # noqa: F401

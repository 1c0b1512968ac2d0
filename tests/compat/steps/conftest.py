from tests.support.steps.fixtures import _site, site, srun  # noqa: F401

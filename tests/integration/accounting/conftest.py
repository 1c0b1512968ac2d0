from tests.support.accounting.fixtures import _require_slurm, harness  # noqa: F401

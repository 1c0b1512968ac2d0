from tests.support.specs.fixtures import require_tlc  # noqa: F401

from tests.support.accounting.fixtures import harness  # noqa: F401

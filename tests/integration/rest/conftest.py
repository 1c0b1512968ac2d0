from tests.support.rest.fixtures import server  # noqa: F401

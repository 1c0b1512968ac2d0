from tests.support.rest.fixtures import server, site  # noqa: F401

from tests.support.scheduling.fixtures import set_timezone  # noqa: F401

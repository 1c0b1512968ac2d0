from tests.support.spank.fixtures import probe  # noqa: F401

from tests.support.node.fixtures import node  # noqa: F401

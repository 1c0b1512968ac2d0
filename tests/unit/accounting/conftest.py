from tests.support.accounting.fixtures import harness, sacctmgr  # noqa: F401

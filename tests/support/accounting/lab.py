"""A `SharedLab` with built-in accounting, which also serves sacctmgr's and sacct's requests."""

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.store import AccountingStore
from tests.support.accounting.harness import AccountingHarness
from tests.support.core.shared_lab import SharedLab


class AccountingLab(SharedLab, AccountingHarness):
    """A lab whose cluster is named `cluster`. `overrides` are keys of flurm.toml."""

    def __init__(self, directory, **overrides):
        AccountingBackend.__init__(self, AccountingStore(directory, cluster="cluster"))
        SharedLab.__init__(self, cluster_name="cluster", **overrides)

    @property
    def marks_coordinator_limits(self):
        return True

    @property
    def moves_jobs_from_default(self):
        return True

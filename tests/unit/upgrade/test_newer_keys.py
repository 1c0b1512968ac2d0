"""The keys that wait for a machine version are those that the real previous release rejects."""

import subprocess
import sys

from flurm.config import settings
from flurm.config.managed.newer_keys import VERSION_7_KEYS
from tests.support.upgrade.releases import RELEASE_0_2_0, pythonpath_prefix, unpack_release
from tests.thorough import thorough_only

TABLES = ("CLUSTER", "NODE", "PARTITION")
PRINT_KEYS = f"from flurm.config import settings; print(*(k.name for t in {TABLES} for k in getattr(settings, t)))"


@thorough_only
def test_every_key_that_release_0_2_0_lacks_needs_version_7(tmp_path):
    command = [*pythonpath_prefix(unpack_release(tmp_path, RELEASE_0_2_0)), sys.executable, "-c", PRINT_KEYS]
    known = subprocess.check_output(command, text=True).split()
    assert {key.name for table in TABLES for key in getattr(settings, table)} - set(known) == VERSION_7_KEYS

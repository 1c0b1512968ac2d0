"""Freeze the newest machine version of this checkout. Needs root and the packages of `make slurm`."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from flurm.core import versions
from tests.support.upgrade.frozen import capture, copies, corpus, directory_of, installation, schema, user_files

SOURCES = (
    "core", "sched", "scheduling", "bridge", "federation", "power", "burst_buffer", "resources",
    "accounting/test_events.py", "accounting/test_raw_usage_reset.py", "accounting/test_sacct_pending_jobs.py",
    "web/test_login.py", "accounting/test_retained_jobs.py", "controller/test_notification_events.py",
    "gateway/test_code_directories.py", "gateway/test_personal_credentials.py", "hosts/test_keys.py",
    "images/test_placement.py", "copies/test_placement.py", "inputs/test_data_sets.py", "inputs/test_full_disks.py",
    "inputs/test_submission.py", "gateway/test_code_store.py", "controller/test_cluster_users.py",
    "hosts/test_automatic_hosts.py", "upgrade/test_rollout.py", "accounting/test_coordinator_quotas.py",
    "accounting/test_late_reports.py", "api/test_cancelled_array_tasks.py", "node/test_venvs.py",
    "controller/test_work_directories.py", "accounting/test_default_account.py", "config/test_detected_hardware.py",
)  # fmt: skip
"""The tests whose commands become the corpus, in any of the `SUITES`."""
SUITES = ("unit", "integration", "compat", "simulation")


def source_paths() -> list[Path]:
    """Return the paths of `SOURCES`. Exit if one is missing, because the corpus would silently shrink."""
    paths = []
    for source in SOURCES:
        if not (matches := [path for suite in SUITES if (path := Path("tests", suite, source)).exists()]):
            sys.exit(f"no test suite has {source}; update SOURCES")
        paths += matches
    return paths


def main() -> None:
    target = directory_of(versions.supported_range()[1])
    if target.exists():
        sys.exit(f"{target} exists. If that version is on main, add a new one. If it is not, delete the directory.")
    with tempfile.TemporaryDirectory() as scratch:
        captured, recorded = Path(scratch, "captured"), Path(scratch, "recorded")
        recorded.mkdir()
        schema.record(recorded)
        installation.record(recorded)
        copies.record(recorded)
        user_files.record(recorded)
        pytest = [sys.executable, "-m", "pytest", "-q", "-p", capture.__name__, "-m", "not slurm"]
        environment = os.environ | {capture.OUTPUT_VARIABLE: str(captured), "CI": "true"}
        subprocess.run([*pytest, *source_paths()], env=environment, check=True)
        corpus.record(captured, recorded)
        shutil.copytree(recorded, target)


if __name__ == "__main__":
    main()

"""Freeze the newest machine version of this checkout. Needs root and the packages of `make slurm`."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from flurm.core import versions
from tests.support.upgrade.frozen import capture, corpus, directory_of, installation, schema

SOURCES = (
    "core", "sched", "scheduling", "bridge", "federation", "power", "buffers", "resources",
    "unit/accounting/test_events.py", "unit/accounting/test_raw_usage_reset.py",
    "unit/accounting/test_sacct_pending_jobs.py",
    "integration/web/test_login.py",
)  # fmt: skip
"""The tests whose commands become the corpus."""


def main() -> None:
    target = directory_of(versions.supported_range()[1])
    if target.exists():
        sys.exit(f"{target} exists. If that version is on main, add a new one. If it is not, delete the directory.")
    with tempfile.TemporaryDirectory() as scratch:
        captured, recorded = Path(scratch, "captured"), Path(scratch, "recorded")
        recorded.mkdir()
        schema.record(recorded)
        installation.record(recorded)
        pytest = [sys.executable, "-m", "pytest", "-q", "-p", capture.__name__, "-m", "not slurm"]
        environment = os.environ | {capture.OUTPUT_VARIABLE: str(captured), "CI": "true"}
        subprocess.run([*pytest, *(f"tests/{source}" for source in SOURCES)], env=environment, check=True)
        corpus.record(captured, recorded)
        shutil.copytree(recorded, target)


if __name__ == "__main__":
    main()

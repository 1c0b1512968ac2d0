"""Install programs that Debian does not package from conda-forge, using micromamba.

An environment is created when a test first needs it, and is cached beside the root file systems of
`tests.support.slurm.chroots`.
"""

import fcntl
import hashlib
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.slurm.chroots import TRIXIE

PYTHON_VERSION = (Path(__file__).parents[2] / ".python-version").read_text().strip()
PYTHON_PREFIX = Path("/usr/local/python")
needs_micromamba = pytest.mark.skipif(
    shutil.which("micromamba") is None,
    reason="no micromamba on the PATH: it fetches this test's programs from conda-forge",
)


def ensure_conda_env(*packages: str, relocated_prefix: str | None = None) -> Path:
    """Return the directory of a conda environment with these packages, creating it if necessary.

    `relocated_prefix` is the path at which the programs will see the environment, if that differs from its real path.
    """
    name = hashlib.sha256(repr((packages, relocated_prefix)).encode()).hexdigest()[:16]
    prefix = TRIXIE.directory().parent.with_name("conda") / name
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with prefix.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / ".ready").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            prefix_args = ["--prefix", prefix, *(["--relocate-prefix", relocated_prefix] if relocated_prefix else [])]
            channel_args = ["--override-channels", "--channel", "conda-forge"]
            subprocess.run(
                ["micromamba", "create", "--quiet", "--yes", *prefix_args, *channel_args, *packages], check=True
            )
            (prefix / ".ready").touch()
    return prefix


def install_python(root: Path) -> None:
    """Put FLURM's version of Python into a root file system, with its commands in /usr/local/bin."""
    python = ensure_conda_env(f"python={PYTHON_VERSION}", "pip", relocated_prefix=str(PYTHON_PREFIX))
    (root / "usr/local/bin").mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "--archive", "--reflink=auto", python, f"{root}{PYTHON_PREFIX}"], check=True)
    for name in ("python", "python3", f"python{PYTHON_VERSION}"):
        (root / "usr/local/bin" / name).symlink_to(PYTHON_PREFIX / "bin" / name)

"""Builds the native core for the Python that runs this, with one call of the C compiler (`CC`, `CFLAGS`, `ARCHFLAGS`).

Run as a script, by `make native`, it builds in place and writes the digest of the sources into `__init__.py`. Standard
library only: the wheel is built by this.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path

__all__ = ["BuildError", "build", "digest"]

HERE = Path(__file__).parent
_FLAGS = ("-std=gnu11", "-O3", "-DNDEBUG", "-fPIC", "-fvisibility=hidden", "-fstack-protector-strong", "-Wall")
_LINKING = ("-bundle", "-undefined", "dynamic_lookup") if sys.platform == "darwin" else ("-shared", "-ldl", "-lm")


class BuildError(Exception):
    """This machine cannot build the core; the text says why."""


def digest(directory: Path = HERE) -> str:
    """What names the C sources in a directory."""
    return hashlib.sha256(b"".join(path.read_bytes() for path in sorted(directory.glob("*.[ch]")))).hexdigest()[:16]


def build(directory: Path = HERE, flags: Iterable[str] = ()) -> Path:
    """Make the extension of the sources in a directory, beside them. Raises BuildError."""
    headers = sysconfig.get_path("include")
    if not Path(headers, "Python.h").exists():
        raise BuildError(f"Python's headers are not in {headers} (on Debian they are the package python3-dev)")
    target = directory / f"_core{sysconfig.get_config_var('EXT_SUFFIX')}"
    draft = directory / f"draft-{os.getpid()}.so"  # whoever runs the old file keeps it
    own = shlex.split(f"{os.environ.get('CFLAGS', '')} {os.environ.get('ARCHFLAGS', '')}")
    command = [*_compiler(), *_FLAGS, *own, f"-I{headers}", f'-DSOURCES="{digest(directory)}"', *flags]
    command += [*map(str, sorted(directory.glob("*.c"))), *_LINKING, "-o", str(draft)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
        if done.returncode:
            raise BuildError(f"{command[0]} has failed\n{done.stderr}".strip())
        return draft.replace(target)
    except OSError as error:
        raise BuildError(f"{error.filename}: {error.strerror}") from error


def _compiler() -> list[str]:
    """The one that is asked for, the one that Python was built with, or the system's."""
    if asked := os.environ.get("CC"):
        return shlex.split(asked)
    pythons = shlex.split(sysconfig.get_config_var("CC") or "cc")
    return pythons if shutil.which(pythons[0]) else ["cc"]


def _main() -> None:
    loader = HERE / "__init__.py"
    before = loader.read_text()
    if (after := re.sub(r'(?<=_load\(sources=")\w+', digest(), before)) != before:
        loader.write_text(after)
    try:
        build()
    except BuildError as error:
        print(f"no native core, FLURM runs in Python: {error}", file=sys.stderr)


if __name__ == "__main__":
    _main()

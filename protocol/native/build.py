"""Builds the native core for the Python that runs this, with one call of the C compiler (`CC`, `CFLAGS`, `ARCHFLAGS`),
and with another the starter (`flurm/node/starter.py`), and the interface of SPANK plugins (`flurm/node/spank`).

Run as a script, by `make native`, it builds in place and writes the digest of the sources into the Python that uses
them. Standard library only: the wheel is built by this.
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

__all__ = ["BuildError", "build", "build_spank", "build_starter", "digest"]

HERE = Path(__file__).parent
NODE = HERE.parents[1] / "flurm" / "node"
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
        raise BuildError(f"Python's headers are not in {headers} (on Debian, install python3-dev)")
    target = directory / f"_core{sysconfig.get_config_var('EXT_SUFFIX')}"
    sources = map(str, sorted(directory.glob("*.c")))
    return _compile(target, [f"-I{headers}", f'-DSOURCES="{digest(directory)}"', *flags, *sources, *_LINKING])


def build_starter(directory: Path = NODE, flags: Iterable[str] = ()) -> Path | None:
    """Make the program that starts plain batch scripts, beside its source; it is for Linux. Raises BuildError."""
    if sys.platform != "linux":
        return None
    defined = ["-D_FILE_OFFSET_BITS=64", f'-DSOURCES="{digest(directory)}"']
    return _compile(directory / "_starter", [*defined, *flags, str(directory / "starter.c")])


def build_spank(directory: Path = NODE / "spank") -> Path | None:
    """Make the library that SPANK plugins call, beside its source; it is for Linux. Raises BuildError."""
    if sys.platform != "linux":
        return None
    return _compile(directory / "libspank.so", [str(directory / "interface.c"), "-shared"])


def _compile(target: Path, arguments: list[str]) -> Path:
    draft = target.with_name(f"draft-{os.getpid()}.so")  # whoever runs the old file keeps it
    own = shlex.split(f"{os.environ.get('CFLAGS', '')} {os.environ.get('ARCHFLAGS', '')}")
    command = [*_compiler(), *_FLAGS, *own, *arguments, "-o", str(draft)]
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
    for user, lead in ((HERE / "__init__.py", '_load(sources="'), (NODE / "starter.py", 'SOURCES = "')):
        before = user.read_text()
        if (after := re.sub(rf"(?<={re.escape(lead)})\w+", digest(user.parent), before)) != before:
            user.write_text(after)
    for what, make in (("native core", build), ("starter", build_starter)):
        try:
            make()
        except BuildError as error:
            print(f"cannot build the {what}; FLURM will use the Python implementation: {error}", file=sys.stderr)
    try:
        build_spank()
    except BuildError as error:
        print(f"cannot build SPANK support, so no SPANK plugins can be loaded: {error}", file=sys.stderr)


if __name__ == "__main__":
    _main()

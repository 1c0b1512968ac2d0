"""Build script for FLURM's C code.

It builds the protocol extension for the running Python, the batch script starter, the command launcher and the SPANK
interface library, with one compiler call each. It honours `CC`, `CFLAGS` and `ARCHFLAGS`.

When `make native` runs it as a script, it builds in place and writes the source digests into the Python modules that
check them. It uses only the standard library, because the wheel build runs it too.
"""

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

HERE = Path(__file__).parent
NODE_DIR = HERE.parents[1] / "flurm" / "node"
CLIENT_DIR = HERE.parents[1] / "flurm" / "client"
_COMPILE_FLAGS = ("-std=gnu11", "-O3", "-DNDEBUG", "-fPIC", "-fvisibility=hidden", "-fstack-protector-strong", "-Wall")
_LINK_FLAGS = ("-bundle", "-undefined", "dynamic_lookup") if sys.platform == "darwin" else ("-shared", "-ldl", "-lm")


class BuildError(Exception):
    """The C code cannot be built on this host. The message gives the reason."""


def digest(directory: Path = HERE) -> str:
    """Return a short SHA-256 digest of the C sources and headers in `directory`."""
    return hashlib.sha256(b"".join(path.read_bytes() for path in sorted(directory.glob("*.[ch]")))).hexdigest()[:16]


def build(directory: Path = HERE, flags: Iterable[str] = ()) -> Path:
    """Compile the C extension in `directory` and return its path. Raises BuildError."""
    headers = sysconfig.get_path("include")
    if not Path(headers, "Python.h").exists():
        raise BuildError(f"Python's headers are not in {headers} (on Debian, they are in the Python's -dev package)")
    target = directory / f"_core{sysconfig.get_config_var('EXT_SUFFIX')}"
    sources = map(str, sorted(directory.glob("*.c")))
    return _compile(target, [f"-I{headers}", f'-DSOURCES="{digest(directory)}"', *flags, *sources, *_LINK_FLAGS])


def build_starter(directory: Path = NODE_DIR, flags: Iterable[str] = ()) -> Path | None:
    """Compile the helper program that starts simple batch scripts, and return its path.

    Returns None on systems other than Linux. Raises BuildError.
    """
    if sys.platform != "linux":
        return None
    defines = ["-D_FILE_OFFSET_BITS=64", f'-DSOURCES="{digest(directory)}"']
    return _compile(directory / "_starter", [*defines, *flags, str(directory / "starter.c")])


def build_launcher(directory: Path = CLIENT_DIR, flags: Iterable[str] = ()) -> Path | None:
    """Compile the program that hands client commands to a warm process, and return its path.

    Returns None on systems other than Linux. Raises BuildError.
    """
    if sys.platform != "linux":
        return None
    return _compile(directory / "_launcher", ["-D_FILE_OFFSET_BITS=64", *flags, str(directory / "launcher.c")])


def build_spank(directory: Path = NODE_DIR.parent / "slurm/spank") -> Path | None:
    """Compile the library that SPANK plugins call, and return its path.

    Returns None on systems other than Linux. Raises BuildError.
    """
    if sys.platform != "linux":
        return None
    return _compile(directory / "libspank.so", [str(directory / "interface.c"), "-shared"])


def _compile(target: Path, arguments: list[str]) -> Path:
    """Run the C compiler and atomically replace `target` with its output. Raises BuildError."""
    temp_path = target.with_name(f"draft-{os.getpid()}.so")  # Running processes keep using the old file.
    env_flags = shlex.split(f"{os.environ.get('CFLAGS', '')} {os.environ.get('ARCHFLAGS', '')}")
    command = [*_find_compiler(), *_COMPILE_FLAGS, *env_flags, *arguments, "-o", str(temp_path)]
    try:
        result = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
        if result.returncode:
            raise BuildError(f"{command[0]} has failed\n{result.stderr}".strip())
        return temp_path.replace(target)
    except OSError as error:
        raise BuildError(f"{error.filename}: {error.strerror}") from error


def _find_compiler() -> list[str]:
    """Return the C compiler command: `CC`, else the compiler that built Python, else `cc`."""
    if env_cc := os.environ.get("CC"):
        return shlex.split(env_cc)
    python_cc = shlex.split(sysconfig.get_config_var("CC") or "cc")
    return python_cc if shutil.which(python_cc[0]) else ["cc"]


def _main() -> None:
    """Build the C extension, batch script starter, launcher and SPANK library in place, printing any errors.

    First write the digests of the C sources into the Python modules that check them.
    """
    for module_path, prefix in ((HERE / "__init__.py", '_load(sources="'), (NODE_DIR / "starter.py", 'SOURCES = "')):
        before = module_path.read_text()
        if (after := re.sub(rf"(?<={re.escape(prefix)})\w+", digest(module_path.parent), before)) != before:
            module_path.write_text(after)
    for component, builder in (("native core", build), ("starter", build_starter), ("launcher", build_launcher)):
        try:
            builder()
        except BuildError as error:
            print(f"cannot build the {component}; FLURM will use the Python implementation: {error}", file=sys.stderr)
    try:
        build_spank()
    except BuildError as error:
        print(f"cannot build SPANK support, so no SPANK plugins can be loaded: {error}", file=sys.stderr)


if __name__ == "__main__":
    _main()

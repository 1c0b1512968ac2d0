"""`python -m tests.fuzz.sanitized SECONDS`: the fuzz targets over a native core built with ASan and UBSan.

`run` builds it with gcc and starts this module again with the sanitizers' library loaded. There, each object has
memory of its own, so that a byte too many and a reference too few are seen. With 0 seconds it is a fixed, short round.
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
import tempfile
from itertools import islice
from pathlib import Path
from random import Random
from unittest import mock

FLAGS = ("-O0", "-g1", "-UNDEBUG", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")
SHORT_ROUND = 1000
IS_POSSIBLE = sys.platform == "linux" and shutil.which("gcc") is not None


def run(place: Path, seconds: int, planted: tuple[str, str] = ("", "")) -> subprocess.CompletedProcess[str]:
    """Build in a directory, with a piece of the C replaced where one is `planted`, and fuzz."""
    from protocol.native import build
    from tests import thorough

    for source in build.HERE.glob("*.[ch]"):
        (place / source.name).write_text(source.read_text().replace(*planted))
    with mock.patch.dict(os.environ, CC="gcc"):
        built = build.build(place, [*FLAGS, "-USOURCES", f'-DSOURCES="{build.digest()}"'])
    library = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    options = "detect_leaks=0:malloc_context_size=0:quarantine_size_mb=16"
    variables = {"LD_PRELOAD": library, "ASAN_OPTIONS": options, "PYTHONMALLOC": "malloc", "FLURM_NATIVE": "1"}
    variables |= {thorough.VARIABLE: "", "PYCRYPTODOME_DISABLE_DEEPBIND": "1"}  # ASan refuses to load it otherwise
    command = [*_at_fixed_addresses(), "env", *map("=".join, variables.items()), sys.executable, "-m", __spec__.name]
    root = Path(__file__).parents[2]
    return subprocess.run([*command, str(seconds), built], cwd=root, capture_output=True, text=True, check=False)


def _at_fixed_addresses() -> list[str]:
    """The ASan of gcc 12 now and then finds its addresses taken where a kernel scatters programs widely."""
    may = shutil.which("setarch") and subprocess.run(["setarch", "-R", "true"], capture_output=True).returncode == 0
    return ["setarch", "-R"] if may else []


def _inside(seconds: int, built: str) -> None:
    spec = importlib.util.spec_from_file_location("protocol.native._core", built)
    sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    from protocol.native import core
    from tests.fuzz import targets
    from tests.fuzz.__main__ import fuzz
    from tests.fuzz.mutate import mutations

    assert core.__file__ == built
    for size in (0, 167, 8188, 8189, 5 * 8192 + 1):
        core.k12(1, bytes(size))
    for data in islice(mutations(list(targets.native_seeds()), Random(1)), SHORT_ROUND):
        targets.run(data)
    if seconds:
        import pytest

        if (result := fuzz(seconds, seed=2)).error is not None:
            raise result.error
        if pytest.main(["-qs", "-p", "no:cacheprovider", "tests/protocol/test_native.py", "-k", "not leak"]):
            sys.exit(1)
    print("nothing found")


if __name__ == "__main__":
    if len(sys.argv) == 3:
        _inside(int(sys.argv[1]), sys.argv[2])
    elif not IS_POSSIBLE:
        print("no sanitizers here: they need gcc on Linux")
    else:
        with tempfile.TemporaryDirectory() as directory:
            done = run(Path(directory), int(sys.argv[1]))
        print(done.stdout, done.stderr, sep="", end="")
        sys.exit(done.returncode)

"""Run the fuzz targets against the native extension built with ASan and UBSan.

    python -m tests.support.fuzz.sanitized SECONDS

`build_and_fuzz` compiles the extension with gcc and runs this module again with the sanitizer library preloaded. In
that process every Python object has its own allocation, so buffer overruns and missing references are detected. With 0
seconds, only a short fixed round runs.
"""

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
SHORT_ROUND_INPUTS = 1000
IS_AVAILABLE = sys.platform == "linux" and shutil.which("gcc") is not None


def build_and_fuzz(
    directory: Path, seconds: int, injected_bug: tuple[str, str] = ("", "")
) -> subprocess.CompletedProcess[str]:
    """Build the sanitized extension in `directory` and fuzz it in a subprocess.

    `injected_bug` is an (old, new) replacement to apply to the C sources.
    """
    from protocol.native import build
    from tests import thorough

    for source in build.HERE.glob("*.[ch]"):
        (directory / source.name).write_text(source.read_text().replace(*injected_bug))
    with mock.patch.dict(os.environ, CC="gcc"):
        built = build.build(directory, [*FLAGS, "-USOURCES", f'-DSOURCES="{build.digest()}"'])
    library = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    options = "detect_leaks=0:malloc_context_size=0:quarantine_size_mb=16"
    variables = {"LD_PRELOAD": library, "ASAN_OPTIONS": options, "PYTHONMALLOC": "malloc", "FLURM_NATIVE": "1"}
    variables |= {thorough.ENV_VAR: "", "PYCRYPTODOME_DISABLE_DEEPBIND": "1"}  # ASan rejects RTLD_DEEPBIND.
    command = [*_disable_aslr_prefix(), "env", *map("=".join, variables.items()), sys.executable, "-m", __spec__.name]
    root = Path(__file__).parents[3]
    return subprocess.run([*command, str(seconds), built], cwd=root, capture_output=True, text=True, check=False)


def _disable_aslr_prefix() -> list[str]:
    """Return a command prefix that disables address space randomization, or [] if that is not possible.

    The ASan of gcc 12 sometimes finds its address range in use on kernels with wide randomization.
    """
    is_supported = (
        shutil.which("setarch") and subprocess.run(["setarch", "-R", "true"], capture_output=True).returncode == 0
    )
    return ["setarch", "-R"] if is_supported else []


def _fuzz_in_subprocess(seconds: int, extension_path: str) -> None:
    spec = importlib.util.spec_from_file_location("protocol.native._core", extension_path)
    sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    from protocol.native import core
    from tests.support.fuzz import targets
    from tests.support.fuzz.__main__ import fuzz
    from tests.support.fuzz.mutate import mutations

    assert core.__file__ == extension_path
    for size in (0, 167, 8188, 8189, 5 * 8192 + 1):
        core.k12(1, bytes(size))
        core.k12(1, ((), (b"", bytes(size), b"x") * 3, (bytes(size),)))
    for data in islice(mutations(list(targets.native_seeds()), Random(1)), SHORT_ROUND_INPUTS):
        targets.run_input(data)
    if seconds:
        import pytest

        if (result := fuzz(seconds, seed=2)).error is not None:
            raise result.error
        if pytest.main(
            ["-qs", "-p", "no:cacheprovider", "tests/integration/protocol/test_native.py", "-k", "not leak"]
        ):
            sys.exit(1)
    print("nothing found")


if __name__ == "__main__":
    if len(sys.argv) == 3:
        _fuzz_in_subprocess(int(sys.argv[1]), sys.argv[2])
    elif not IS_AVAILABLE:
        print("no sanitizers here: they need gcc on Linux")
    else:
        with tempfile.TemporaryDirectory() as directory:
            process = build_and_fuzz(Path(directory), int(sys.argv[1]))
        print(process.stdout, process.stderr, sep="", end="")
        sys.exit(process.returncode)

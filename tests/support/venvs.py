"""Python projects whose dependencies are wheels on disk, for tests of jobs' environments."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.support.code_snapshots import write_tree

WHEELS = Path(sys.prefix, "wheels")
needs_wheels = pytest.mark.skipif(not (WHEELS / ".ready").exists(), reason="`make thorough` downloads the wheels")
UV_BUILD = '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'
"""The backend that uv has built in, so that it needs no index."""


def write_wheel(directory: Path, name: str, version: str) -> Path:
    """Create a package with a `VERSION`, and a command of its name that evaluates and prints its argument."""
    directory.mkdir(parents=True, exist_ok=True)
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"import sys\nVERSION = {version!r}\ndef main(): print(eval(sys.argv[1]))\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(path := directory / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for member, text in files.items():
            wheel.writestr(member, text)
    return path


def pyproject(wheels: Path | str, *dependencies: str, extra: str = "", version: str = 'version = "1"') -> str:
    """Return the pyproject.toml of the project `model`, whose only index is a directory."""
    return (
        f'[project]\nname = "model"\n{version}\nrequires-python = ">=3.15"\ndependencies = {[*dependencies]}\n'
        f'[tool.uv]\nno-index = true\nfind-links = ["{wheels}"]\n{extra}'
    )


def write_locked_project(root: Path, files: dict[str, str]) -> Path:
    """Create a project's files and its lock."""
    write_tree(root, files)
    command = [find_uv_bin(), "lock", "--quiet", "--offline", "--no-cache", "--python", sys.executable]
    subprocess.run(command, cwd=root, check=True)
    return root

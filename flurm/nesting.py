"""The two shapes of FLURM's code, and the way from either to the other.

In the tree `protocol`, `actors` and `supervisors` lie beside `flurm`. Installed they are nested in it, and take
nobody's name (docs/decisions/016-package-nesting.md). A source differs between the two in its import
statements and in texts of the form "module:Name"; a name that is made while the program runs goes through `own`.

Standard library only: the wheel is built by this.
"""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

__all__ = ["BESIDE", "IS_NESTED", "copy", "is_nested", "meant", "name_in", "own", "packages", "source_in"]

BESIDE = ("protocol", "actors", "supervisors")

_TOP = rf"(?:flurm\.)?({'|'.join(BESIDE)})\b"
_NAME = re.compile(f"^{_TOP}")
_IN_A_SOURCE = (
    re.compile(rf"(?m)^([ \t]*from ){_TOP}(?=[\w.]* import )"),
    re.compile(rf"(?m)^([ \t]*import ){_TOP}(?=\.)"),
    re.compile(rf"""(["']){_TOP}(?=\.[\w.{{}}]+:[\w{{}}]+["'])"""),
)


def is_nested(directory: Path) -> bool:
    """Whether the code in a directory has the installed shape."""
    return (directory / "flurm" / BESIDE[0] / "__init__.py").exists()


IS_NESTED = is_nested(Path(__file__).parents[1])
"""Whether the code that runs has."""


def packages(nested: bool) -> tuple[str, ...]:
    """The packages at the top."""
    return ("flurm",) if nested else ("flurm", *BESIDE)


def name_in(module: str, nested: bool) -> str:
    """A module's name in a shape, from that in either."""
    return _NAME.sub(r"flurm.\1" if nested else r"\1", module)


def own(module: str) -> str:
    """The name in the code that runs of a module of FLURM's."""
    return name_in(module, IS_NESTED)


def meant(module: str) -> str:
    """The same of a name that somebody has typed, who may have a package of that name himself."""
    return getattr(sys.modules.get(module), "__name__", None) or own(module)


def source_in(source: str, nested: bool) -> str:
    """A module's source in a shape, from that in either. Lines keep their numbers."""
    for pattern in _IN_A_SOURCE:
        source = pattern.sub(r"\1flurm.\2" if nested else r"\1\2", source)
    return source


def copy(directory: Path, to: Path, nested: bool, others: Iterable[str] = ()) -> None:
    """Put FLURM's packages elsewhere in a shape, and `others` as they are. Raises OSError."""
    was_nested = is_nested(directory)
    for package in packages(nested=False):
        origin = directory.joinpath(*name_in(package, was_nested).split("."))
        left_out = {"__pycache__", *(BESIDE if package == "flurm" else ())}
        for path in origin.rglob("*"):
            parts = path.relative_to(origin).parts
            if path.is_file() and parts[0] not in left_out and "__pycache__" not in parts:
                target = to.joinpath(*name_in(package, nested).split("."), *parts)
                target.parent.mkdir(parents=True, exist_ok=True)
                content = path.read_bytes()
                target.write_bytes(source_in(content.decode(), nested).encode() if path.suffix == ".py" else content)
    for package in others:
        shutil.copytree(directory / package, to / package)

"""Conversion between the flat and the nested layout of FLURM's packages.

In a checkout, `protocol`, `actors` and `supervisors` are siblings of `flurm`. When installed, they are nested inside it
to avoid name clashes (docs/decisions/016-package-nesting.md). Sources differ between the layouts in their imports and
in "module:Name" strings. Module names that are built at run time must go through `runtime_module_name`.

This module uses only the standard library, because the wheel build runs it.
"""

import re
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

SIBLING_PACKAGES = ("protocol", "actors", "supervisors")

_PACKAGE_PATTERN = rf"(?:flurm\.)?({'|'.join(SIBLING_PACKAGES)})\b"
_MODULE_NAME_RE = re.compile(f"^{_PACKAGE_PATTERN}")
_SOURCE_PATTERNS = (
    re.compile(rf"(?m)^([ \t]*from ){_PACKAGE_PATTERN}(?=[\w.]* import )"),
    re.compile(rf"(?m)^([ \t]*import ){_PACKAGE_PATTERN}(?=\.)"),
    re.compile(rf"""(["']){_PACKAGE_PATTERN}(?=\.[\w.{{}}]+:[\w{{}}]+["'])"""),
)


def is_nested(directory: Path) -> bool:
    """Return whether the FLURM code in a directory has all packages inside `flurm`, as when installed."""
    return (directory / "flurm" / SIBLING_PACKAGES[0] / "__init__.py").exists()


IS_NESTED = is_nested(Path(__file__).parents[1])
"""Whether the running code has the nested layout."""


def packages(nested: bool) -> tuple[str, ...]:
    """Return FLURM's top-level package names as installed (`nested`) or as in a checkout."""
    return ("flurm",) if nested else ("flurm", *SIBLING_PACKAGES)


def convert_module_name(module: str, nested: bool) -> str:
    """Convert a module name to its installed form (`flurm.actors.x`) if `nested`, or else `actors.x`."""
    return _MODULE_NAME_RE.sub(r"flurm.\1" if nested else r"\1", module)


def runtime_module_name(module: str) -> str:
    """Return a FLURM module's name in the running code: `actors.x`, or `flurm.actors.x` if installed."""
    return convert_module_name(module, IS_NESTED)


def resolve_module_name(module: str) -> str:
    """Resolve a module name that a user typed to its name in the running code.

    A loaded module takes precedence, because the user may have a package with the same name.
    """
    return getattr(sys.modules.get(module), "__name__", None) or runtime_module_name(module)


def convert_source(source: str, nested: bool) -> str:
    """Rewrite the module names in Python source to `flurm.actors.x` if `nested`, or else `actors.x`.

    The same applies to `protocol` and `supervisors`. Line numbers are preserved.
    """
    for pattern in _SOURCE_PATTERNS:
        source = pattern.sub(r"\1flurm.\2" if nested else r"\1\2", source)
    return source


def copy(directory: Path, to: Path, nested: bool, others: Iterable[str] = ()) -> None:
    """Copy FLURM's packages from `directory` to `to`, and the packages in `others` unchanged.

    `protocol`, `actors` and `supervisors` go inside `flurm` if `nested`, or else beside it, and imports are rewritten
    to match. Raises OSError.
    """
    was_nested = is_nested(directory)
    for package in packages(nested=False):
        origin = directory.joinpath(*convert_module_name(package, was_nested).split("."))
        excluded = {"__pycache__", *(SIBLING_PACKAGES if package == "flurm" else ())}
        for path in origin.rglob("*"):
            parts = path.relative_to(origin).parts
            if path.is_file() and parts[0] not in excluded and "__pycache__" not in parts:
                target = to.joinpath(*convert_module_name(package, nested).split("."), *parts)
                target.parent.mkdir(parents=True, exist_ok=True)
                content = path.read_bytes()
                target.write_bytes(
                    convert_source(content.decode(), nested).encode() if path.suffix == ".py" else content
                )
                target.chmod(target.stat().st_mode | path.stat().st_mode & 0o111)
    for package in others:
        shutil.copytree(directory / package, to / package)

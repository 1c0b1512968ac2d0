"""The packages that uv may take from directories instead of from a server.

A file there can be rebuilt under the same name and version, and a lock need not have its hash.
"""

import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from urllib.parse import unquote

from flurm.util.uv_projects import PROJECT_NAME, look_up

ARCHIVE_SUFFIXES = (".whl", ".zip", ".tar", ".tgz", ".tar.gz", ".tar.bz2", ".tar.xz", ".tar.zst")
_OPTION = re.compile(r"""\s*(?:-f|-i|--find-links|--(?:extra-)?index-url)[\s=]*(?:"(.*?)"|'(.*?)'|(.*?)\s*(?:\s#|$))""")
_SETTINGS = ("find-links", "index", "index-url", "extra-index-url")
_VARIABLES = ("UV_FIND_LINKS", "UV_INDEX", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL")
_LINK = re.compile(r"""href=["']([^"'#]+)""")


def named_in_requirements(lines: Iterable[str], bases: Iterable[Path]) -> Iterator[Path]:
    """Yield the local indexes in the lines of a requirements file. A relative one may be in any of `bases`."""
    locations = [text for match in map(_OPTION.match, lines) if match for text in match.groups() if text]
    return (index for base in bases for index in _resolve(locations, base))


def named_in_settings(directory: Path) -> Iterator[Path]:
    """Yield the local indexes in a directory's pyproject.toml and uv.toml."""
    for name, keys in ((PROJECT_NAME, ("tool", "uv")), ("uv.toml", ())):
        try:
            settings = look_up(tomllib.loads((directory / name).read_text(encoding="utf-8-sig")), *keys)
        except OSError, ValueError:  # uv says what is wrong with the file, if there is one.
            continue
        for value in (look_up(settings, *section, key) for section in ((), ("pip",)) for key in _SETTINGS):
            entries = (look_up(entry, "url") or entry for entry in (value if isinstance(value, list) else [value]))
            yield from _resolve((entry for entry in entries if isinstance(entry, str)), directory)


def named_in_variables(environment: Mapping[str, str], work_dir: Path) -> Iterator[Path]:
    """Yield the local indexes in uv's variables, whose entries may have the form NAME=LOCATION."""
    entries = (entry for name in _VARIABLES for entry in re.findall(r"[^\s,]+", environment.get(name, "")))
    return _resolve((re.sub(r"^[\w.-]+=", "", entry) for entry in entries), work_dir)


def list_packages(index: Path) -> Iterator[Path]:
    """Yield the packages of a directory, of a page of links, or of a directory with such a page for each package."""
    pages = [*index.glob("*/index.html")] if index.is_dir() else [index]
    files = [*index.glob("*")]
    for page in filter(Path.is_file, pages):
        files += _resolve(map(unquote, _LINK.findall(page.read_text(errors="replace"))), page.parent)
    return (file for file in files if file.name.endswith(ARCHIVE_SUFFIXES) and file.is_file())


def _resolve(locations: Iterable[str], base: Path) -> Iterator[Path]:
    for location in locations:
        if location.startswith("file:"):
            yield base / unquote(location.removeprefix("file:").removeprefix("//"))
        elif "://" not in location:
            yield base / location

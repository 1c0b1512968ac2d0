"""Descriptions, templates and Markdown helpers shared by the two configuration reference pages."""

import functools
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from string import Template
from typing import NamedTuple

_HEADER = "<!-- Generated from flurm/config by `make reference`. Do not edit. -->\n\n"


class Description(NamedTuple):
    """A configuration key's documentation, with `default` and `type` if the code cannot supply them."""

    text: str
    default: str = ""
    type: str = ""


@functools.cache
def descriptions(section: str) -> dict[str, Description]:
    """Return the documentation of the configuration keys in one section of descriptions.toml, by name."""
    entries = tomllib.loads(_read_package_file("descriptions.toml"))[section]
    return {
        name: Description(entry) if isinstance(entry, str) else Description(**entry) for name, entry in entries.items()
    }


def render_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table, omitting the columns that are empty in every row."""
    cells = list(rows)
    used = [index for index in range(len(columns)) if any(row[index] for row in cells)]
    lines = [columns, ["---"] * len(columns), *cells]
    return "\n".join("| " + " | ".join(line[index] for index in used) + " |" for line in lines)


def render_page(page: str, tables: Mapping[str, str]) -> str:
    """Return a configuration reference page: its template with `$name` placeholders replaced by tables."""
    return _HEADER + Template(_read_package_file(f"{page}.in")).substitute(tables)


def _read_package_file(name: str) -> str:
    """Return the text of a template or data file in the `flurm.config.reference` package."""
    return Path(__file__).with_name(name).read_text(encoding="utf-8")

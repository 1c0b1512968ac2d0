"""`flurm wire show`: show the layout of a message in a protocol version."""

import json
from enum import Enum
from typing import Any

import click
import msgspec

import protocol.messages  # noqa: F401  (registers every body)
from flurm.cli.debug.wire_decode import parse_release
from flurm.client.wire.show import LayoutRow, SchemaInfo, UnknownSchemaError, codec_sources, find_schema, layout_rows
from protocol import versions
from protocol.describe_values import list_enum_members
from protocol.schema import Entry, Field, Record


@click.command(name="show")
@click.argument("message")
@click.option("--version", "release", default=versions.name(versions.NEWEST), show_default=True,
              help="Slurm release whose layout to show, e.g. 24.11, or `all`.")  # fmt: skip
@click.option("--source", is_flag=True, help="Also print the generated code that encodes and decodes the message.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(message: str, release: str, source: bool, as_json: bool) -> None:
    """Show the fields of a Slurm protocol message in wire order.

    MESSAGE is a type name (REQUEST_JOB_INFO), a type number (2003) or a nested structure (JobInfo). The releases column
    marks fields that have this position only in some Slurm releases.

    \b
    Example:
      flurm wire show --version 24.11 REQUEST_JOB_INFO
    """
    version = None if release == "all" else parse_release(release, " or all")
    try:
        subject = find_schema(message)
    except UnknownSchemaError as error:
        raise click.ClickException(str(error)) from error
    first, last = subject.bounds
    if version is not None and not first <= version <= last:
        releases = f"{versions.name(first)} to {versions.name(last)}"
        raise click.ClickException(f"{subject.name} does not exist in {release}; it exists from Slurm {releases}")
    if as_json:
        click.echo(json.dumps(_layout_as_json(subject, version, source), indent=2))
        return
    click.echo(_format_title(subject, release))
    if subject.record is not None:
        _print_rows(layout_rows(subject.record, version))
        _print_enum_values(subject.record, version)
        if source:
            _print_sources(subject.record, version or versions.NEWEST)


def _format_title(subject: SchemaInfo, release: str) -> str:
    """Format the heading of `flurm wire show`: a message's name, number and description."""
    name = subject.name if subject.number is None else f"{subject.name} ({subject.number})"
    if not subject.known:
        return f"{name}: FLURM has no layout for this message type"
    if subject.record is None:
        return f"{name}: empty body"
    releases = "all releases" if release == "all" else release
    description = click.wrap_text(subject.record.__doc__ or "", width=110, initial_indent="  ", subsequent_indent="  ")
    return f"{name} in {releases}: {subject.record.__name__}\n{description}\n"


def _print_rows(field_rows: list[LayoutRow]) -> None:
    """Print the fields of a Slurm message's wire layout as an aligned table."""
    if not field_rows:
        click.echo("  no fields in this version")
        return
    cells = [("  " * row.depth + row.name, row.type, row.bounds, row.means, row.unit) for row in field_rows]
    typed_cells = [cell for cell, row in zip(cells, field_rows, strict=True) if row.type]
    widths = [max((len(cell[column]) for cell in typed_cells), default=0) for column in range(5)]
    for cell in (("field", "type", "releases", "meaning", "unit"), *cells):
        click.echo("  " + "  ".join(text.ljust(width) for text, width in zip(cell, widths, strict=True)).rstrip())


def _print_enum_values(record: type[Record], version: int | None) -> None:
    """Print the values of each enum that the record's fields use in this version."""
    used_names = {row.means for row in layout_rows(record, version) if row.means}
    for enum in sorted(_collect_enums(record.WIRE), key=lambda cls: cls.__name__):
        if enum.__name__ in used_names:
            click.echo(f"\n  {enum.__name__}: {', '.join(list_enum_members(enum))}")


def _collect_enums(entries: tuple[Entry, ...]) -> set[type[Enum]]:
    """Return the enums used by a wire layout, including its conditional blocks."""
    enums = set()
    for entry in entries:
        if isinstance(entry, Field):
            enums |= {entry.means} if entry.means else set()
            continue
        blocks = [branch for _, branch in entry.cases] if hasattr(entry, "cases") else [entry.then, entry.otherwise]
        for block in blocks:
            enums |= _collect_enums(block)
    return enums


def _print_sources(record: type[Record], version: int) -> None:
    """Print the generated code that encodes and decodes `record` in a protocol version."""
    for text in codec_sources(record, version).values():
        click.echo(f"\n{text}".rstrip())


def _layout_as_json(subject: SchemaInfo, version: int | None, source: bool) -> dict[str, Any]:
    """Build the object that `flurm wire show --json` prints for a message's wire layout.

    A `version` of None means all protocol versions. `source` adds the generated codec code.
    """
    out: dict[str, Any] = {
        "name": subject.name,
        "number": subject.number,
        "layout": subject.known,
        "record": None,
        "fields": [],
    }
    if subject.record is not None:
        out["record"] = subject.record.__name__
        out["fields"] = [msgspec.to_builtins(row) for row in layout_rows(subject.record, version)]
        if source:
            out["source"] = codec_sources(subject.record, version or versions.NEWEST)
    return out

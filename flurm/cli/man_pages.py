"""`flurm man-pages`: a manual page for `flurm` and for each of its commands, made from the commands themselves."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import click

from flurm import __version__
from flurm.cli.catalogue import Entry, entry_of
from flurm.cli.common import write_whole

_ENVIRONMENT = {
    "FLURM_CONF": "Path of the configuration file to use instead of /etc/flurm/flurm.toml.",
    "SLURM_CONF": (
        "Path of the cluster's slurm.conf. It is used if no flurm.toml selects a cluster and you run no personal "
        "cluster."
    ),
}


@click.command(name="man-pages")
@click.argument("directory", required=False, type=click.Path(file_okay=False, path_type=Path))
def command(directory: Path | None) -> None:
    """Install man pages for all commands in DIRECTORY/man1.

    DIRECTORY defaults to ~/.local/share/man, or /usr/local/share/man for root.

    \b
    Examples:
      flurm man-pages
      man flurm-submit
    """
    usual = Path("/usr/local/share/man") if os.geteuid() == 0 else Path.home() / ".local/share/man"
    section = (directory or usual) / "man1"
    section.mkdir(parents=True, exist_ok=True)
    top = entry_of()
    entries = [top, *map(entry_of, top.commands)]
    for entry in entries:
        write_whole(section / f"{_name(entry)}.1", "\n".join(_page(entry)) + "\n")
    click.echo(f"wrote {len(entries)} man pages to {section}")


def _name(entry: Entry) -> str:
    return "-".join(("flurm", *entry.path))


def _page(entry: Entry) -> Iterator[str]:
    yield f'.TH {_name(entry).upper()} 1 "" "FLURM {__version__}" "FLURM Manual"'
    yield from (".SH NAME", f"{_roff(_name(entry))} \\- {_roff(entry.summary.rstrip('.'))}")
    yield from (".SH SYNOPSIS", *_synopsis(entry), ".SH DESCRIPTION", *_paragraphs(entry.text))
    yield from (".SH OPTIONS", *_options(entry))
    if entry.commands:
        yield ".SH COMMANDS"
    if entry.path:
        yield from (*_commands(entry), ".SH SEE ALSO", ".BR flurm (1)")
        return
    for name, summary in entry.commands.items():
        yield from (".TP", f".BR flurm\\-{_roff(name)} (1)", _roff(summary))
    yield ".SH ENVIRONMENT"
    for name, text in _ENVIRONMENT.items():
        yield from (".TP", f".B {name}", _roff(text))


def _commands(group: Entry) -> Iterator[str]:
    for entry in (entry_of(*group.path, name) for name in group.commands):
        yield from (f".SS {_roff(' '.join(entry.path[1:]))}", *_synopsis(entry), ".PP", *_paragraphs(entry.text))
        yield from (*_options(entry), *_commands(entry))


def _synopsis(entry: Entry) -> Iterator[str]:
    yield f".B {_roff(' '.join(('flurm', *entry.path)))}"
    yield _roff(f"[OPTIONS] {entry.operands}".rstrip())


def _options(entry: Entry) -> Iterator[str]:
    for option in entry.options:
        yield from (".TP", f"\\fB{_roff(option.spelled)}\\fR", _roff(option.help) or "\\&")


def _paragraphs(text: str) -> Iterator[str]:
    """One that begins with click's `\\b` keeps its lines."""
    for number, paragraph in enumerate(re.split(r"\n\s*\n", text)):
        lines = [_roff(line) for line in paragraph.splitlines() if line.strip("\b ")]
        yield from [".PP"] * bool(number) + ([".nf", *lines, ".fi"] if paragraph.startswith("\b") else lines)


def _roff(text: str) -> str:
    """Text that gives roff no orders, and can be copied from the page as it was written."""
    for plain, written in (("\\", "\\e"), ("-", "\\-"), ("'", "\\(aq"), ("`", "\\(ga"), ('"', "\\(dq"), ("~", "\\(ti")):
        text = text.replace(plain, written)
    text = re.sub(r"[^\x00-\x7f]", lambda found: f"\\[u{ord(found[0]):04X}]", text)
    return f"\\&{text}" if text.startswith(".") else text

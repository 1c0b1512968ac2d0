"""`flurm man-pages`: generate man pages for `flurm` and its commands from their help texts."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import click

from flurm import __version__
from flurm.cli.command_catalog import CommandInfo, describe_command
from flurm.cli.common import write_public_file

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
    default_dir = Path("/usr/local/share/man") if os.geteuid() == 0 else Path.home() / ".local/share/man"
    section = (directory or default_dir) / "man1"
    section.mkdir(parents=True, exist_ok=True)
    top = describe_command()
    entries = [top, *map(describe_command, top.subcommands)]
    for entry in entries:
        write_public_file(section / f"{_page_name(entry)}.1", "\n".join(_render_page(entry)) + "\n")
    click.echo(f"wrote {len(entries)} man pages to {section}")


def _page_name(entry: CommandInfo) -> str:
    """Return the name of a command's man page, such as "flurm-submit"."""
    return "-".join(("flurm", *entry.path))


def _render_page(entry: CommandInfo) -> Iterator[str]:
    """Yield the roff lines of a command's man page."""
    yield f'.TH {_page_name(entry).upper()} 1 "" "FLURM {__version__}" "FLURM Manual"'
    yield from (".SH NAME", f"{_escape_roff(_page_name(entry))} \\- {_escape_roff(entry.summary.rstrip('.'))}")
    yield from (".SH SYNOPSIS", *_render_synopsis(entry), ".SH DESCRIPTION", *_render_paragraphs(entry.description))
    yield from (".SH OPTIONS", *_render_options(entry))
    if entry.subcommands:
        yield ".SH COMMANDS"
    if entry.path:
        yield from (*_render_subcommands(entry), ".SH SEE ALSO", ".BR flurm (1)")
        return
    for name, summary in entry.subcommands.items():
        yield from (".TP", f".BR flurm\\-{_escape_roff(name)} (1)", _escape_roff(summary))
    yield ".SH ENVIRONMENT"
    for name, text in _ENVIRONMENT.items():
        yield from (".TP", f".B {name}", _escape_roff(text))


def _render_subcommands(group: CommandInfo) -> Iterator[str]:
    """Yield the roff lines of a man page subsection for each subcommand, recursively."""
    for entry in (describe_command(*group.path, name) for name in group.subcommands):
        yield from (
            f".SS {_escape_roff(' '.join(entry.path[1:]))}",
            *_render_synopsis(entry),
            ".PP",
            *_render_paragraphs(entry.description),
        )
        yield from (*_render_options(entry), *_render_subcommands(entry))


def _render_synopsis(entry: CommandInfo) -> Iterator[str]:
    """Yield the roff lines of a command's usage in its man page."""
    yield f".B {_escape_roff(' '.join(('flurm', *entry.path)))}"
    yield _escape_roff(f"[OPTIONS] {entry.operands}".rstrip())


def _render_options(entry: CommandInfo) -> Iterator[str]:
    """Yield the roff lines of a command's option list in its man page."""
    for option in entry.options:
        yield from (".TP", f"\\fB{_escape_roff(option.usage)}\\fR", _escape_roff(option.help) or "\\&")


def _render_paragraphs(text: str) -> Iterator[str]:
    """Yield help text as roff, keeping line breaks in paragraphs with click's no-wrap marker."""
    for number, paragraph in enumerate(re.split(r"\n\s*\n", text)):
        lines = [_escape_roff(line) for line in paragraph.splitlines() if line.strip("\b ")]
        if number:
            yield ".PP"
        yield from [".nf", *lines, ".fi"] if paragraph.startswith("\b") else lines


def _escape_roff(text: str) -> str:
    """Escape text so that roff prints it literally and it can be copied from the man page."""
    for plain, escaped in (("\\", "\\e"), ("-", "\\-"), ("'", "\\(aq"), ("`", "\\(ga"), ('"', "\\(dq"), ("~", "\\(ti")):
        text = text.replace(plain, escaped)
    text = re.sub(r"[^\x00-\x7f]", lambda match: f"\\[u{ord(match[0]):04X}]", text)
    return f"\\&{text}" if text.startswith(".") else text

"""Generator of the command reference, from the same records as the man pages."""

import inspect
import re
from collections.abc import Iterable, Iterator

from docs.tools.formatting import code_block, escape, page
from flurm.cli import flurmd, slurmdbd
from flurm.cli.command_catalog import CommandInfo, OptionInfo, describe_command, describe_options
from flurm.cli.group import COMMAND_GROUPS
from flurm.cli.slurm_programs import CLIENT_COMMANDS, DAEMON_COMMANDS
from flurm.client.unsupported_options import UNSUPPORTED_OPTIONS

PAGE = "cli.md"
_INTRODUCTION = """\
# Commands

FLURM installs three programs: `flurm`, the node daemon [`flurmd`](#flurmd) and the accounting daemon
[`flurmdbd`](#flurmdbd). Every command accepts `--help`, and `flurm man-pages` installs a man page for each subcommand
of `flurm`."""


def render() -> str:
    """Return the page, with the commands grouped as in `flurm --help`."""
    blocks = [_INTRODUCTION, "## flurm", *_description(describe_command())]
    for heading, names in {**COMMAND_GROUPS, "Slurm-compatible commands": CLIENT_COMMANDS}.items():
        blocks += [f"## {heading}", *_commands(names)]
    blocks += ["## Daemons", "### flurmd", code_block("flurmd [OPTIONS]")]
    blocks += [*_paragraphs(inspect.cleandoc(flurmd.main.help or "")), _options(describe_options(flurmd.main))]
    blocks += ["### flurmdbd", code_block(slurmdbd.USAGE.replace("Usage: slurmdbd", "flurmdbd"))]
    return page("flurm/cli", [*blocks, *_commands(DAEMON_COMMANDS)])


def _commands(names: Iterable[str], parent: tuple[str, ...] = ()) -> Iterator[str]:
    for name in names:
        entry = describe_command(*parent, name)
        yield f"{'####' if parent else '###'} flurm {' '.join(entry.path)}"
        yield from _description(entry)
        yield from _commands(entry.subcommands, entry.path)


def _description(entry: CommandInfo) -> Iterator[str]:
    yield code_block(" ".join(("flurm", *entry.path, "[OPTIONS]", entry.operands)))
    yield from _paragraphs(entry.description)
    yield _options(entry.options)
    if unsupported := UNSUPPORTED_OPTIONS.get(" ".join(entry.path)):
        names = (f"`--{name}VALUE`" if name.endswith("=") else f"`--{name}`" for name in sorted(unsupported))
        yield f"The command rejects these options of Slurm's: {', '.join(names)}."


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in re.split(r"\n\s*\n", text):
        # click marks a preformatted paragraph with a backspace character.
        if example := re.fullmatch("\b\n(Examples?:)\n(.*)", paragraph, re.DOTALL):
            yield from (example[1], code_block(example[2], "sh"))
        elif paragraph.startswith("\b"):
            yield code_block(paragraph.removeprefix("\b"))
        else:
            yield escape(paragraph)


def _options(options: Iterable[OptionInfo]) -> str:
    items = "\n".join(
        f"- `{option.usage.strip()}`" + (f": {escape(' '.join(option.help.split()))}" if option.help else "")
        for option in options
        if "--help" not in option.names
    )
    return f"Options:\n\n{items}" if items else ""

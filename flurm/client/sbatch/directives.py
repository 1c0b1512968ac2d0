"""Parsing of a batch script's #SBATCH lines, and of the #PBS and #BSUB lines that Slurm accepts.

Directives precede the first command, and each line is parsed separately. As in sbatch, anything that is not an option
is rejected. Otherwise text with a word processor's long dashes and curly quotes would be only partly applied.
"""

import re
from collections.abc import Container, Iterator

from flurm.client import plugins
from flurm.client.errors import CommandError
from flurm.client.options import ParsedOptions, parse
from flurm.client.sbatch.options import OPTIONS
from flurm.client.sbatch.pbs_lsf import DIRECTIVE_TRANSLATORS
from flurm.util.lazy_pattern import lazy_pattern

_TOKEN = lazy_pattern(
    r"""(?P<blank>\s+)|(?P<note>#.*)|(?P<quoted>'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""
    r"""|(?:[^\s'"#\\]|\\(?!\s+$).)+|\\""",
    re.ASCII,
)
_ESCAPED = lazy_pattern(r"\\(.)")


def parse_directives(script: str, name: str = "-", external_options: Container[str] = ()) -> ParsedOptions:
    """Return the options in a script's directives. Raises CommandError or UsageError.

    `name` identifies the script in errors. `external_options` holds the options set outside the script.
    """
    options: ParsedOptions = []
    for args in _directive_args(script, "#SBATCH", name):
        parsed, operands = parse("sbatch", OPTIONS + plugins.active_hooks().options, args)
        if operands:
            raise CommandError(f"sbatch: error: Invalid directive found in batch script: {operands[0]}", 255)
        options += parsed
    if "ignore_pbs" not in external_options and "ignore_pbs" not in dict(options):
        for prefix, translate in DIRECTIVE_TRANSLATORS.items():
            for args in _directive_args(script, prefix, name):
                options += translate(args)
    return options


def split_hetjob_script(script: str) -> list[str]:
    """Split a script's directive block into one piece per hetjob component."""
    head = re.match(r"(?:[ \t]*(?:#.*)?(?:\n|$))*", script)
    return re.split(r"(?mi)^#SBATCH[ \t]+(?:het|pack)job[ \t]*(?:#.*)?$", head[0] if head else "")


def _directive_args(script: str, prefix: str, name: str) -> Iterator[list[str]]:
    """Yield the arguments of each script line with a `prefix` such as #SBATCH, up to the first command.

    `name` identifies the script in errors.
    """
    for line_number, line in enumerate(script.split("\n"), start=1):
        if line.startswith(prefix):
            yield _tokenize(line.removeprefix(prefix), f"{name}: line {line_number}")
        elif line.strip() and not line.lstrip().startswith("#"):
            return


def _tokenize(text: str, location: str) -> list[str]:
    """Split an #SBATCH-style line into arguments, honouring quotes, backslashes and `#` comments.

    An unmatched quote raises a CommandError that names `location`.
    """
    args: list[str] = []
    position, in_arg = 0, False
    while position < len(text):
        token = _TOKEN.match(text, position)
        if token is None:
            raise CommandError(f"sbatch: fatal: {location}: Unmatched `{text[position]}` in [{text.strip()}]")
        position = token.end()
        match token.lastgroup:
            case "note":
                break
            case "blank":
                in_arg = False
                continue
            case "quoted":
                part = token[0][1:-1]
            case _ if token[0] == "\\":
                continue
            case _:
                part = token[0]
        if not in_arg:
            args.append("")
        args[-1] += _ESCAPED.sub(r"\1", part)
        in_arg = True
    return args

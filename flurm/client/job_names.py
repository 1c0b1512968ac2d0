"""The default name of a job. Every user sees it, so it never comes from a NAME=VALUE word, which may be a secret."""

import re
from collections.abc import Sequence
from pathlib import PurePath

FALLBACK_NAME = "sh"
_ASSIGNMENTS = r"""(?:\s*\w+=(?:[^\s'"`$\\;&|()]|\$\w|\$\{\w+\}|'[^']*'|"[^"`$\\]*")*\s)*"""
"""The variable assignments that start a shell line, as far as it is plain where each of them ends."""


def name_of_command(words: Sequence[str]) -> str:
    """Return the name of the program in an argument list, after any assignments."""
    program = next((word for word in words if not re.match(r"\W*\w+=", word)), FALLBACK_NAME)
    return PurePath(program).name


def name_of_shell_line(line: str) -> str:
    """Return the name of the first program in a shell line, after any assignments."""
    first_word = re.sub(_ASSIGNMENTS, "", line, count=1).split()[:1]
    return name_of_command(first_word) if "=" not in "".join(first_word) else FALLBACK_NAME

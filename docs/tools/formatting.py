"""Markdown helpers for the reference pages."""

import re
import textwrap
from collections.abc import Iterable


def page(source: str, blocks: Iterable[str]) -> str:
    """Join blocks of Markdown into a page that names the source it was generated from."""
    header = f"<!-- Generated from {source} by `make reference`. Do not edit. -->"
    return "\n\n".join([header, *filter(None, blocks)]) + "\n"


def code_block(text: str, language: str = "text") -> str:
    """Return text as a fenced code block, without its common indentation."""
    return f"```{language}\n{textwrap.dedent(text).strip()}\n```"


def escape(text: str) -> str:
    """Escape the characters of plain text that Markdown would interpret, leaving code spans unchanged."""
    replacements = {"<": "&lt;", "*": r"\*", "[": r"\[", "\\": "\\\\"}
    return re.sub(r"`[^`]*`|[<*[\\]", lambda match: replacements.get(match[0], match[0]), text)

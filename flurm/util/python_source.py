"""Parsing of Python source in a process with several threads."""

from __future__ import annotations

import ast
import contextlib
from collections.abc import Callable
from typing import TypeVar

MAX_ATTEMPTS = 5
_Tree = TypeVar("_Tree")


def parse_source(source: str, filename: str = "<unknown>") -> ast.Module:
    """Parse a module like `ast.parse`. Raises SyntaxError."""
    return _retry(lambda: ast.parse(source, filename))


def parse_expression(source: str) -> ast.Expression:
    """Parse an expression like `ast.parse`. Raises SyntaxError."""
    return _retry(lambda: ast.parse(source, mode="eval"))


def _retry(parse: Callable[[], _Tree]) -> _Tree:
    for _ in range(MAX_ATTEMPTS - 1):
        # Python 3.11 reports "AST constructor recursion depth mismatch" if another thread parses at the same time.
        with contextlib.suppress(SystemError):
            return parse()
    return parse()

"""Parsing of Python source in a process with several threads."""

from __future__ import annotations

import ast
import contextlib

MAX_ATTEMPTS = 5


def parse_source(source: str, filename: str = "<unknown>") -> ast.Module:
    """Parse a module like `ast.parse`. Raises SyntaxError."""
    for _ in range(MAX_ATTEMPTS - 1):
        # Python 3.11 reports "AST constructor recursion depth mismatch" if another thread parses at the same time.
        with contextlib.suppress(SystemError):
            return ast.parse(source, filename)
    return ast.parse(source, filename)

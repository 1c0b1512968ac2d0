"""Field-by-field comparison of two JSON documents."""

from collections.abc import Iterator
from typing import Any

ABSENT = "(absent)"


def diff_json(expected: Any, actual: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield (dotted path, expected value, actual value) for each difference.

    Paths omit list indexes. Types must match too, so 1 differs from true and from 1.0.
    """
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected | actual:
            yield from diff_json(expected.get(key, ABSENT), actual.get(key, ABSENT), f"{path}.{key}".lstrip("."))
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for pair in zip(expected, actual, strict=True):
            yield from diff_json(*pair, path)
    elif expected != actual or type(expected) is not type(actual):
        yield path, expected, actual

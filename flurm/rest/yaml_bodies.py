"""Bodies in YAML, as the values that the same in JSON would give.

As with slurmrestd a word stays a text, unless it is `true`, `false` or `null`: whoever reads a key makes a number of it
where he expects one. So a job may be called `no`, and `1.10` remains what it is.
"""

from __future__ import annotations

from typing import Any

import yaml

__all__ = ["decoded"]

MOST_DEPTH, MOST_VALUES = 50, 500_000
_WORDS = {"true": True, "false": False, "null": None, "~": None, "": None}
_TEXT_TAG = "tag:yaml.org,2002:str"
"""`!!str`, which slurmrestd writes before every text."""


def decoded(text: str) -> Any:
    """The one document of a text. Raises ValueError, also for references, by which little can stand for very much."""
    open_ones: list[list[Any]] = [[]]
    try:
        for count, event in enumerate(yaml.parse(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))):
            _take(event, open_ones)
            if len(open_ones) > MOST_DEPTH or count > MOST_VALUES:
                raise ValueError(f"expected at most {MOST_VALUES} values, nested at most {MOST_DEPTH} levels deep")
    except yaml.MarkedYAMLError as error:
        raise ValueError(f"{error.problem} in line {error.problem_mark and error.problem_mark.line + 1}") from None
    except yaml.YAMLError:
        raise ValueError("the YAML document contains non-printable characters") from None
    if len(documents := open_ones[0]) > 1:
        raise ValueError("expected exactly one YAML document")
    return documents[0] if documents else None


def _take(event: yaml.Event, open_ones: list[list[Any]]) -> None:
    match event:
        case yaml.ScalarEvent():
            is_text = event.style or event.tag == _TEXT_TAG
            open_ones[-1].append(event.value if is_text else _WORDS.get(event.value.lower(), event.value))
        case yaml.CollectionStartEvent():
            open_ones.append([])
        case yaml.SequenceEndEvent():
            open_ones[-2].append(open_ones.pop())
        case yaml.MappingEndEvent():
            items = open_ones.pop()
            open_ones[-1].append(dict(zip(map(str, items[::2]), items[1::2], strict=True)))
        case yaml.AliasEvent():
            raise ValueError(f"YAML aliases are not supported; replace *{(event.anchor or '')[:64]} with its value")

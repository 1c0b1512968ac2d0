"""Parses YAML request bodies into JSON-compatible data.

As in slurmrestd, every scalar except `true`, `false` and `null` remains a string, and each field's codec converts it to
a number if necessary. A job can therefore be named `no`, and `1.10` keeps its trailing zero.
"""

from typing import Any

import yaml

MAX_DEPTH, MAX_VALUES = 50, 500_000
_LITERALS = {"true": True, "false": False, "null": None, "~": None, "": None}
_STRING_TAG = "tag:yaml.org,2002:str"
"""The `!!str` tag, which slurmrestd writes before every string."""


def parse_yaml_body(text: str) -> Any:
    """Parse a single YAML document. Raises ValueError if it is invalid or too large.

    Aliases are rejected because they let a small document expand enormously.
    """
    stack: list[list[Any]] = [[]]
    try:
        for count, event in enumerate(yaml.parse(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))):
            _apply_event(event, stack)
            if len(stack) > MAX_DEPTH or count > MAX_VALUES:
                raise ValueError(f"expected at most {MAX_VALUES} values, nested at most {MAX_DEPTH} levels deep")
    except yaml.MarkedYAMLError as error:
        raise ValueError(f"{error.problem} in line {error.problem_mark and error.problem_mark.line + 1}") from None
    except yaml.YAMLError:
        raise ValueError("the YAML document contains non-printable characters") from None
    if len(documents := stack[0]) > 1:
        raise ValueError("expected exactly one YAML document")
    return documents[0] if documents else None


def _apply_event(event: yaml.Event, stack: list[list[Any]]) -> None:
    """Apply one YAML parser event to the stack of open collections."""
    match event:
        case yaml.ScalarEvent():
            is_string = event.style or event.tag == _STRING_TAG
            stack[-1].append(event.value if is_string else _LITERALS.get(event.value.lower(), event.value))
        case yaml.CollectionStartEvent():
            stack.append([])
        case yaml.SequenceEndEvent():
            stack[-2].append(stack.pop())
        case yaml.MappingEndEvent():
            items = stack.pop()
            stack[-1].append(dict(zip(map(str, items[::2]), items[1::2], strict=True)))
        case yaml.AliasEvent():
            raise ValueError(f"YAML aliases are not supported; replace *{(event.anchor or '')[:64]} with its value")

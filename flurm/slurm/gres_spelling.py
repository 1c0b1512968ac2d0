"""The spelling of GRES requests in site scripts.

Clients spell one request in several ways, and a script matches the text that its site's Slurm release used. A rule
holds for every client only if the script always sees that spelling, so FLURM infers it from the script's strings.
"""

import re
from collections.abc import Iterable
from enum import Enum
from typing import Any

from flurm.core.records.gres import parse_gres_count

_FIELDS = frozenset({
    "cpus_per_tres", "gres", "mem_per_tres", "tres_bind", "tres_per_job", "tres_per_node", "tres_per_socket",
    "tres_per_task",
})  # fmt: skip
_OLD_PREFIX = re.compile(r"gres%?:(?!\s|%s$)")
_NEW_PREFIX = re.compile(r"gres%?/")
_COLON_COUNT = re.compile(r"gpu\S*:|:\]|:\(?[%\\]d|^:$")
_EQUALS_COUNT = re.compile(r"(?<!-)[cg]pu\S*=|\[[^]\s]*=|=\(|=[%\\]d[+*]|^=$")


class GresSpelling(Enum):
    """How a script sees a request for one GPU."""

    COLON = "colon"
    """`gres:gpu:1`, as in Slurm 22.05."""
    SLASH = "slash"
    """`gres/gpu:1` in all fields."""
    EQUALS = "equals"
    """`gres/gpu:1`, but `gres/gpu=1` per task, as in Slurm 26.05."""


def choose_spelling(setting: str, literals: Iterable[str]) -> GresSpelling:
    """Return the configured spelling, or else the one that a script's string literals look for."""
    if setting:
        return GresSpelling(setting)
    found = _patterns_in(literals)
    if _OLD_PREFIX in found and _NEW_PREFIX not in found:
        return GresSpelling.COLON
    return GresSpelling.SLASH if _COLON_COUNT in found and _EQUALS_COUNT not in found else GresSpelling.EQUALS


def mixes_spellings(literals: Iterable[str]) -> bool:
    """Return whether a script's string literals have both prefixes, so that the inferred spelling may be wrong."""
    return {_OLD_PREFIX, _NEW_PREFIX} <= _patterns_in(literals)


def _patterns_in(literals: Iterable[str]) -> set[re.Pattern[str]]:
    """Return the patterns that occur in the literals. Those with a space are messages or commands and do not count."""
    patterns = _OLD_PREFIX, _NEW_PREFIX, _COLON_COUNT, _EQUALS_COUNT
    words = (text for text in literals if " " not in re.sub(r"\[[^]]*\]", "", text))
    return {pattern for text in words for pattern in patterns if pattern.search(text)}


def respell(field: str, text: str, spelling: GresSpelling, cpus_per_task: int = 0) -> str | None:
    """Return the value of a job field in the given spelling. Fields without GRES requests are unchanged."""
    if field not in _FIELDS or not text:
        return text
    if field == "tres_bind":
        prefix = "" if spelling is GresSpelling.COLON else "gres/"
        return "+".join(prefix + item.removeprefix("gres/") for item in text.split("+"))
    items = text.split(",")
    uses_equals = field == "tres_per_task" and spelling is GresSpelling.EQUALS
    if field == "tres_per_task" and cpus_per_task:  # Only newer clients repeat the CPU count here.
        others = [item for item in items if not item.startswith(("cpu=", "cpu:"))]
        items = [f"cpu={cpus_per_task}", *others] if uses_equals else others
    prefix = "gres:" if spelling is GresSpelling.COLON else "gres/"
    return ",".join(_respell_item(item, prefix, "=" if uses_equals else ":") for item in items) or None


def respell_fields(fields: dict[str, Any], spelling: GresSpelling) -> dict[str, Any]:
    """Return the fields of an existing job in the given spelling."""
    cpus = fields.get("cpus_per_task", 0)
    cpus = cpus if cpus > 1 or "cpu" in (fields.get("tres_per_task") or "") else 0
    return fields | {name: respell(name, fields[name], spelling, cpus) for name in _FIELDS if fields.get(name)}


def _respell_item(item: str, prefix: str, separator: str) -> str:
    """Rewrite the prefix of one GRES request and the separator before its count."""
    if not item.startswith(("gres:", "gres/")):
        return item
    parts = item[5:].replace("=", ":").split(":")
    if parts[1:] and parse_gres_count(parts[-1], parts[0]) is not None:
        return prefix + ":".join(parts[:-1]) + separator + parts[-1]
    return prefix + ":".join(parts)

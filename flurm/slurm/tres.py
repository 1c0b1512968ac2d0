"""Parses and formats TRES strings such as `1=4,2=1000`, as sent on the wire and stored in the history."""

import re
from collections.abc import Mapping

from protocol.constants import INFINITE64

_AMOUNT = re.compile(r"([0-9]{1,9})=(-?[0-9]{1,20})")


def parse_amounts(text: str | None) -> dict[int, int]:
    """Parse a TRES string into amounts by id. Unset and unlimited amounts become -1."""
    pairs = ((int(tres), int(amount)) for tres, amount in _AMOUNT.findall(text or ""))
    return {tres: amount if 0 <= amount < 1 << 63 else -1 for tres, amount in pairs}


def format_name(kind: str, name: str | None) -> str:
    """Return a full TRES name such as `cpu` or `gres/gpu`."""
    return f"{kind}/{name}" if name else kind


def format_amounts(amounts: Mapping[int, int]) -> str | None:
    """Format amounts by id as a TRES string, or return None if there are none.

    -1 is written unsigned, because slurmdbd 26.05 reads a minus sign as a decrement.
    """
    return ",".join([f"{tres}={amount & INFINITE64}" for tres, amount in sorted(amounts.items())]) or None

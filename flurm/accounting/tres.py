"""Amounts of trackable resources as they travel and are stored: `1=4,2=1000`, by id."""

from __future__ import annotations

import re
from collections.abc import Mapping

from protocol.constants import INFINITE64

__all__ = ["amounts", "name", "text"]

_AMOUNT = re.compile(r"([0-9]{1,9})=(-?[0-9]{1,20})")


def amounts(written: str | None) -> dict[int, int]:
    """What such a text says. An amount that stands for none, or for no limit, is -1."""
    found = ((int(tres), int(amount)) for tres, amount in _AMOUNT.findall(written or ""))
    return {tres: amount if 0 <= amount < 1 << 63 else -1 for tres, amount in found}


def name(kind: str, which: str | None) -> str:
    """`cpu`, `gres/gpu`."""
    return f"{kind}/{which}" if which else kind


def text(of: Mapping[int, int]) -> str | None:
    """The text for these; None for none. -1 is written without its sign, which slurmdbd 26.05 takes for "one less"."""
    return ",".join([f"{tres}={amount & INFINITE64}" for tres, amount in sorted(of.items())]) or None

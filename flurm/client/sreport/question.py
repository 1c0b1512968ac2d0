"""What a report is asked for: its time, clusters, TRES and unit, and the words that narrow it."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from flurm.accounting.periods import day_of
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, moment, parts
from flurm.client.shortened import Word
from flurm.client.sreport.units import UNITS
from protocol import messages as wire

__all__ = ["Question", "Row"]

Row = dict[str, Any]
"""Values by the titles of their columns."""
_OF_ALL = ("start", "end", "clusters", "format", "all_clusters")
_SWITCHES = dict.fromkeys(("tree", "group", "flatview", "acctasparent", "printjobcount"), 4)
_SWITCHES |= {"all_clusters": 3, "withdeleted": 5}
"""Bare words that are no names, from so many letters on."""
_HOUR_S = 3600


class Question:
    """`own` are the report's further words; names without a word go to the first. Raises ValueError."""

    def __init__(
        self,
        asked: Accounts,
        options: Mapping[str, str | None],
        words: Sequence[str],
        own: Sequence[str],
        federation: wire.DbFederation | None,
    ) -> None:
        self.asked, self.said, now_s = asked, _said(words, own), int(time.time())
        self.start_s = _whole_hour(moment(self.said.get("start"))) or day_of(now_s, -1)
        end_s = _whole_hour(moment(self.said.get("end"))) or day_of(now_s)
        end_of_this_hour_s = _whole_hour(now_s + _HOUR_S // 2 - 30)
        self.end_s = max(min(end_s, end_of_this_hour_s), self.start_s + _HOUR_S)
        self.unit = table.named(options.get("unit") or "minutes", UNITS, "unit")
        tres = options.get("tres") or os.environ.get("SREPORT_TRES") or ""
        self.names_tres = bool(tres)
        self.kinds = [*asked.tres] if tres.lower() == "all" else _kinds(parts(tres or "cpu"), asked)
        names = parts(options.get("clusters")) + parts(self.said.get("clusters"))
        names = names or parts(os.environ.get("SREPORT_CLUSTER"))
        is_all = "all_clusters" in self.said or "all_clusters" in options or names == ["all"]
        self.federation = None if names or is_all else federation
        if self.federation is not None:
            names = [each.name for each in self.federation.cluster_list or ()]
        self.clusters = None if is_all else names or [asked.cluster]

    def listed(self, word: str) -> list[Any] | None:
        """What a word names; None where it is not there."""
        return parts(self.said.get(word)) or None

    def count(self, word: str, usual: int) -> int:
        """The number behind a word."""
        if not (text := self.said.get(word, str(usual))).isdecimal():
            raise ValueError(f"{word}={text}: expected a count")
        return int(text)

    @property
    def with_usage(self) -> Row:
        """What filters of clusters, associations and wckeys have alike."""
        span = {"usage_start": self.start_s, "usage_end": self.end_s}
        return {**span, "with_usage": 1, "with_deleted": 1, "cluster_list": self.clusters}


def _kinds(names: list[str], asked: Accounts) -> list[int]:
    """Of the TRES that are accounted, if any is: scripts for several sites name GPUs also where there are none."""
    found, unknown = [], []
    for name in names:
        try:
            found.append(asked.id_of("tres", name))
        except ValueError as error:
            unknown.append(str(error))
    if not found:
        raise ValueError(unknown[0] if unknown else "specify a TRES, as in --tres=cpu")
    for each in unknown:
        print(f"sreport: warning: {each}", file=sys.stderr)
    return found


def _said(words: Sequence[str], own: Sequence[str]) -> dict[str, str]:
    """A word that comes again names more, but for the times."""
    known, said = (*_OF_ALL, *own), dict[str, str]()
    for word in words:
        key, equals, value = word.partition("=")
        if equals:
            key = table.named(key, {each: each for each in known if each not in _SWITCHES}, "option")
        elif switch := next((each for each, least in _SWITCHES.items() if Word(each, least).is_meant(word)), None):
            key = table.named(switch, {each: each for each in known}, "option")
        else:
            key, value = own[0], word
        said[key] = f"{said[key]},{value}" if key in said and key not in ("start", "end", "topcount") else value
    return said


def _whole_hour(at_s: int) -> int:
    """The nearest by the clock: usage is kept by the hour."""
    later = time.localtime(later_s := at_s + _HOUR_S // 2 + 30)
    return at_s and later_s - 60 * later.tm_min - later.tm_sec

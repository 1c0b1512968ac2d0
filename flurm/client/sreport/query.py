"""Parses a report's parameters: its period, clusters, TRES, unit and filters."""

import os
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from flurm.client.abbreviations import Keyword
from flurm.client.accounting import table
from flurm.client.accounting.connection import AccountingClient, parse_past_time, split_commas
from flurm.client.sreport.units import UNITS
from flurm.slurm.periods import day_start
from protocol import messages as wire

Row = dict[str, Any]
"""A report row: values by column title."""
_COMMON_KEYWORDS = ("start", "end", "clusters", "format", "all_clusters")
_SWITCHES = dict.fromkeys(("tree", "group", "flatview", "acctasparent", "printjobcount"), 4)
_SWITCHES |= {"all_clusters": 3, "withdeleted": 5}
"""Bare arguments that are switches, not names, with the minimum length of their abbreviation."""
_HOUR_S = 3600


class ReportQuery:
    """The parsed parameters of one sreport report.

    `keywords` lists the report's specific arguments, and arguments without a key go to the first. The constructor
    raises ValueError for invalid input.
    """

    def __init__(
        self,
        client: AccountingClient,
        options: Mapping[str, str | None],
        args: Sequence[str],
        keywords: Sequence[str],
        federation: wire.DbFederation | None,
    ) -> None:
        """Parse an sreport report's period, clusters, TRES, unit and filters. Raises ValueError.

        The period defaults to yesterday and is rounded to hours. `keywords` lists the report's own arguments, and
        arguments without a key go to the first. The members of `federation` are used if no clusters are selected.
        """
        self.client, self.params, now_s = client, _parse_params(args, keywords), int(time.time())
        self.start_s = _round_to_hour(parse_past_time(self.params.get("start"))) or day_start(now_s, -1)
        end_s = _round_to_hour(parse_past_time(self.params.get("end"))) or day_start(now_s)
        end_of_this_hour_s = _round_to_hour(now_s + _HOUR_S // 2 - 30)
        self.end_s = max(min(end_s, end_of_this_hour_s), self.start_s + _HOUR_S)
        self.unit = table.match_keyword(options.get("unit") or "minutes", UNITS, "unit")
        tres = options.get("tres") or os.environ.get("SREPORT_TRES") or ""
        self.has_explicit_tres = bool(tres)
        self.tres_ids = (
            [*client.tres] if tres.lower() == "all" else _resolve_tres_ids(split_commas(tres or "cpu"), client)
        )
        names = split_commas(options.get("clusters")) + split_commas(self.params.get("clusters"))
        names = names or split_commas(os.environ.get("SREPORT_CLUSTER"))
        is_all = "all_clusters" in self.params or "all_clusters" in options or names == ["all"]
        self.federation = None if names or is_all else federation
        if self.federation is not None:
            names = [cluster.name for cluster in self.federation.cluster_list or ()]
        self.clusters = None if is_all else names or [client.cluster]

    def get_list(self, keyword: str) -> list[Any] | None:
        """Return a parameter's comma-separated values, or None if it was not given."""
        return split_commas(self.params.get(keyword)) or None

    def get_count(self, keyword: str, default: int) -> int:
        """Return a parameter as a non-negative integer, or `default`. Raises ValueError."""
        if not (text := self.params.get(keyword, str(default))).isdecimal():
            raise ValueError(f"{keyword}={text}: expected a count")
        return int(text)

    @property
    def usage_filter(self) -> Row:
        """The keyword arguments shared by the cluster, association and wckey usage filters."""
        span = {"usage_start": self.start_s, "usage_end": self.end_s}
        return {**span, "with_usage": 1, "with_deleted": 1, "cluster_list": self.clusters}


def _resolve_tres_ids(names: list[str], client: AccountingClient) -> list[int]:
    """Return the ids of the named TRES, warning about unknown ones. Raises ValueError if none is known.

    Scripts shared between sites may name GPUs even where there are none.
    """
    tres_ids, unknown = [], []
    for name in names:
        try:
            tres_ids.append(client.resolve_id("tres", name))
        except ValueError as error:
            unknown.append(str(error))
    if not tres_ids:
        raise ValueError(unknown[0] if unknown else "specify a TRES, as in --tres=cpu")
    for message in unknown:
        print(f"sreport: warning: {message}", file=sys.stderr)
    return tres_ids


def _parse_params(args: Sequence[str], keywords: Sequence[str]) -> dict[str, str]:
    """Parse sreport's arguments into values by keyword.

    Repeated keywords accumulate, except start, end and topcount. Arguments without a key go to the first of `keywords`.
    """
    known, params = (*_COMMON_KEYWORDS, *keywords), dict[str, str]()
    for arg in args:
        key, equals, value = arg.partition("=")
        if equals:
            key = table.match_keyword(key, {name: name for name in known if name not in _SWITCHES}, "option")
        elif switch := next(
            (name for name, min_length in _SWITCHES.items() if Keyword(name, min_length).matches(arg)), None
        ):
            key = table.match_keyword(switch, {name: name for name in known}, "option")
        else:
            key, value = keywords[0], arg
        params[key] = f"{params[key]},{value}" if key in params and key not in ("start", "end", "topcount") else value
    return params


def _round_to_hour(at_s: int) -> int:
    """Round a time to the nearest local hour, because usage is stored by the hour. 0 stays 0."""
    later = time.localtime(later_s := at_s + _HOUR_S // 2 + 30)
    return at_s and later_s - 60 * later.tm_min - later.tm_sec

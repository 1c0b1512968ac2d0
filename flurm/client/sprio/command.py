"""sprio: what the priorities of waiting jobs are made of."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from operator import itemgetter
from typing import Any

from flurm.bridge import users
from flurm.client import clusters, federation, name_lists, texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import parts
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.job_names import own_id
from flurm.client.layout import Field, render, short_format
from flurm.client.options import UsageError, flag, maybe, parse, takes
from protocol.constants import NICE_OFFSET, MessageType
from protocol.messages import LastUpdate, PriorityFactorsRequest, PriorityFactorsResponse
from protocol.messages.stats import PriorityFactors
from protocol.messages.stats import PriorityFactorsObject as Row
from protocol.versions import Version

__all__ = ["OPTIONS", "run"]

_FACTORS = {
    "A": ("AGE", "age"), "B": ("ASSOC", "assoc"), "F": ("FAIRSHARE", "fs"), "J": ("JOBSIZE", "js"),
    "P": ("PARTITION", "part"), "Q": ("QOS", "qos"),
}  # fmt: skip
_HEADINGS = {
    "c": "CLUSTER", "i": "JOBID", "r": "PARTITION", "u": "USER", "Y": "PRIORITY", "y": "PRIORITY",
    "S": "SITE", "N": "NICE", "T": "TRES", "t": "TRES", "o": "ACCOUNT", "n": "QOSNAME",
    **{each: title for letter, (title, _) in _FACTORS.items() for each in (letter, letter.lower())},
}  # fmt: skip
_NAME_LISTS = (name_lists.NameList("helpformat", [f"%{each}" for each in sorted(_HEADINGS, key=str.lower)], 8, 5),)
OPTIONS = (
    takes("clusters", "M", "clusters", "cluster"),
    flag("federation"),
    flag("local"),
    flag("sibling"),
    takes("format", "o"),
    *name_lists.options_for(_NAME_LISTS),
    maybe("jobs", "j"),
    flag("long", "l"),
    flag("noheader", "h"),
    flag("norm", "n"),
    flag("verbose", "v"),
    takes("partition", "p"),
    takes("sort", "S"),
    takes("user", "u", "user", "users"),
    flag("weights", "w"),
)
_LONG = "%.15i %9r %.8u %.10Y %.10S %.10A %.10B %.10F %.10J %.10P %.10Q %.11N %.20T"


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print a line for each job and partition, or the weights."""
    given, operands = parse("sprio", OPTIONS, argv)
    if name_lists.told(_NAME_LISTS, dict(given)):
        return 0
    named = [("jobs", operands.pop(0)) for each in given if each == ("jobs", None) and operands]
    given = [each for each in given if each != ("jobs", None)] + named
    if operands:
        raise UsageError(f"sprio: error: Unrecognized option: {operands[0]}; use -j to select jobs")
    options = table.options_of(given, "jobs", "partition", "user")
    if odd := next((each for each in parts(options.get("user")) if users.uid_of(each) is None), None):
        raise CommandError(f"sprio: error: Invalid user: {odd}")
    asked = clusters.one("sprio", options, controller)()
    if "jobs" in options:
        options["jobs"] = ",".join(_job_id(each, asked) for each in parts(options["jobs"]))
    try:
        config: Any = asked.ask(MessageType.REQUEST_BUILD_INFO, LastUpdate())
        found = _load(asked, options)
    except Refused as error:
        raise CommandError(f"sprio: error: {error}") from error
    if config.priority_type != "priority/multifactor":
        raise CommandError(
            f"You are not running a supported priority plugin\n({config.priority_type}).\n"
            "Only 'priority/multifactor' is supported."
        )
    weights = {letter: getattr(config, f"priority_weight_{name}") for letter, (_, name) in _FACTORS.items()}
    weights["T"] = config.priority_weight_tres or ""
    rows = _chosen([_values(each, weights) | {"c": name} for name, each in found], options)
    if not rows and options.keys() & {"jobs", "user"} and "weights" not in options:
        print("Unable to find jobs matching user/id(s) specified")
        return 0
    if "weights" in options:
        rows = [{"i": "Weights", "S": 1, **weights, **{letter.lower(): each for letter, each in weights.items()}}]
    columns = short_format(
        _format(options, weights),
        {each: _field(each) for each in _HEADINGS},
        "sprio: error: Invalid job format specification",
    )
    for line in render(columns, rows, None, header="noheader" not in options):
        print(line)
    return 0


def _job_id(name: str, controller: Controller) -> str:
    try:
        return str(own_id(name, controller))
    except (ValueError, Refused) as error:
        is_away = isinstance(error, Refused) and error.passes
        raise CommandError(f"sprio: error: {error if is_away else f'Invalid job id: {name}'}") from error


def _load(controller: Controller, options: Mapping[str, str | None]) -> list[tuple[str, Row]]:
    """Each with its cluster; of a job that waits on several the first, unless all are wanted."""
    members = clusters.with_siblings(controller) if clusters.wants_federation("sprio", options, controller) else []
    for each in members or [controller] if _wants_names(options) else ():
        each.prefer(Version.V23_11)
    asked, kind = PriorityFactorsRequest(), MessageType.REQUEST_PRIORITY_FACTORS
    answers = federation.from_all(
        members or [controller], lambda each: each.fetch(PriorityFactorsResponse, kind, asked)
    )
    found: dict[object, tuple[str, Row]] = {}
    for each, answer in answers:
        for row in answer.priority_factors_list or ():
            row.job_id = row.job_id or row.step_id.job_id
            if each is answers[0][0] or federation.is_federated(row.job_id):
                key = row.job_id, row.partition, _shows_siblings(options) and each.cluster
                found.setdefault(key, (f"{each.cluster}" if members else "(null)", row))
    return list(found.values())


def _wants_names(options: Mapping[str, str | None]) -> bool:
    """Those of account and QOS, which are not told in the version of 22.05."""
    return bool(re.search(r"%[-.\d]*[no]", _format(options, {})) or {*"no"} & {*(options.get("sort") or "")})


def _shows_siblings(options: Mapping[str, str | None]) -> bool:
    return "sibling" in options or "SPRIO_SIBLING" in os.environ


def _format(options: Mapping[str, str | None], weights: dict[str, Any]) -> str:
    used = "".join(f" %.{20 if letter == 'T' else 10}{letter}" for letter, weight in weights.items() if weight)
    usual = _LONG if "long" in options else f"%.15i %9r{' %.8u' * ('user' in options)} %.10Y %.10S{used}"
    if "norm" in options:  # what the site and nice add has no such value
        usual = re.sub(r" %\.\d+[SN]", "", usual).translate(str.maketrans("YABFJPQT", "yabfjpqt"))
        usual = re.sub(r"%\.(\d+[yabfjpqt])", r"%\1", usual)
    usual = usual.replace("%9r", "%9r %.8c") if _shows_siblings(options) else usual
    return options.get("format") or ("long" not in options and os.environ.get("SPRIO_FORMAT")) or usual


def _field(letter: str) -> Field:
    def text(row: dict[str, Any], _: object) -> str:
        value = row.get(letter, "")
        return (
            f"{value:.{0 if letter.isupper() else 14 if letter == 'y' else 7}f}"
            if isinstance(value, float)
            else str(value)
        )

    return Field(_HEADINGS[letter], text)


def _values(row: Row, weights: dict[str, Any]) -> dict[str, Any]:
    """By the letters of a format."""
    found = dict[str, Any]()
    its = row if row.prio_factors == PriorityFactors() else row.prio_factors  # a record of their own from 23.02 on
    for letter, (_, name) in _FACTORS.items():
        found[letter] = getattr(its, f"priority_{name}")
        found[letter.lower()] = found[letter] / (weights[letter] or 1)
    site, nice = (0, 0) if row.direct_prio else (its.priority_site - NICE_OFFSET, its.nice - NICE_OFFSET)
    total = int(row.direct_prio or max(1, sum(found[each] for each in _FACTORS) + sum(its.priority_tres) + site - nice))
    tres = [each for each in zip(its.tres_names, its.priority_tres, its.tres_weights, strict=False) if each[1]]
    return found | {
        "i": row.job_id, "r": row.partition, "u": texts.user_name(row.user_id), "uid": row.user_id,
        "o": row.account or "", "n": row.qos or "", "S": site, "N": nice, "Y": total, "y": total / 0xFFFFFFFF,
        "T": ",".join(f"{name}={value:.0f}" for name, value, _ in tres),
        "t": ",".join(f"{name}={value / weight:.2f}" for name, value, weight in tres),
    }  # fmt: skip


def _chosen(rows: list[dict[str, Any]], options: Mapping[str, str | None]) -> list[dict[str, Any]]:
    for option, keys in (("jobs", ["i"]), ("partition", ["r"]), ("user", ["u", "uid"])):
        if wanted := parts(options.get(option)):
            rows = [row for row in rows if any(str(row[key]) in wanted for key in keys)]
    for word in reversed(parts(options.get("sort"))):
        if word.lstrip("+-") not in _HEADINGS:
            raise CommandError(f"sprio: error: Invalid sort specification: {word}")
        rows.sort(key=itemgetter(word[-1]), reverse=word[0] == "-")
    return rows

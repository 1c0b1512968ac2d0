"""sprio: show the priority factors of pending jobs."""

import os
import re
from collections.abc import Callable, Mapping
from operator import itemgetter
from typing import Any

from flurm.client import cluster_selection, federation, formatting, help_lists
from flurm.client.accounting import table
from flurm.client.accounting.connection import split_commas
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.format_strings import FormatField, parse_short_format, render
from flurm.client.options import ParsedOptions, UsageError, flag, optional_arg, parse, with_arg
from flurm.client.raw_job_ids import resolve_raw_job_id
from flurm.client.users import uid_of
from protocol.constants import NICE_OFFSET, MessageType
from protocol.messages.common import LastUpdate
from protocol.messages.stats import PriorityFactors, PriorityFactorsRequest, PriorityFactorsResponse
from protocol.messages.stats import PriorityFactorsObject as Row
from protocol.versions import Version

_FACTORS = {
    "A": ("AGE", "age"), "B": ("ASSOC", "assoc"), "F": ("FAIRSHARE", "fs"), "J": ("JOBSIZE", "js"),
    "P": ("PARTITION", "part"), "Q": ("QOS", "qos"),
}  # fmt: skip
_HEADINGS = {
    "c": "CLUSTER", "i": "JOBID", "r": "PARTITION", "u": "USER", "Y": "PRIORITY", "y": "PRIORITY",
    "S": "SITE", "N": "NICE", "T": "TRES", "t": "TRES", "o": "ACCOUNT", "n": "QOSNAME",
    **{item: title for letter, (title, _) in _FACTORS.items() for item in (letter, letter.lower())},
}  # fmt: skip
_HELP_LISTS = (help_lists.HelpList("helpformat", [f"%{item}" for item in sorted(_HEADINGS, key=str.lower)], 8, 5),)
OPTIONS = (
    with_arg("clusters", "M", "clusters", "cluster"),
    flag("federation"),
    flag("local"),
    flag("sibling"),
    with_arg("format", "o"),
    *help_lists.help_list_options(_HELP_LISTS),
    optional_arg("jobs", "j"),
    flag("long", "l"),
    flag("noheader", "h"),
    flag("norm", "n"),
    flag("verbose", "v"),
    with_arg("partition", "p"),
    with_arg("sort", "S"),
    with_arg("user", "u", "user", "users"),
    flag("weights", "w"),
)
_LONG_FORMAT = "%.15i %9r %.8u %.10Y %.10S %.10A %.10B %.10F %.10J %.10P %.10Q %.11N %.20T"


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sprio: print each job's priority factors per partition, or the weights.

    Returns the exit status.
    """
    parsed, operands = parse("sprio", OPTIONS, argv)
    if help_lists.print_if_requested(_HELP_LISTS, dict(parsed)):
        return 0
    options = _collect_options(parsed, operands)
    client = cluster_selection.single_cluster("sprio", options, controller)()
    if "jobs" in options:
        options["jobs"] = ",".join(_resolve_job_id(item, client) for item in split_commas(options["jobs"]))
    try:
        config: Any = client.request(MessageType.REQUEST_BUILD_INFO, LastUpdate())
        records = _load_factors(client, options)
    except RpcError as error:
        raise CommandError(f"sprio: error: {error}") from error
    if config.priority_type != "priority/multifactor":
        raise CommandError(
            f"You are not running a supported priority plugin\n({config.priority_type}).\n"
            "Only 'priority/multifactor' is supported."
        )
    weights = {letter: getattr(config, f"priority_weight_{name}") for letter, (_, name) in _FACTORS.items()}
    weights["T"] = config.priority_weight_tres or ""
    rows = _filter_and_sort([_values_by_letter(item, weights) | {"c": name} for name, item in records], options)
    if not rows and options.keys() & {"jobs", "user"} and "weights" not in options:
        print("Unable to find jobs matching user/id(s) specified")
        return 0
    if "weights" in options:
        rows = [{"i": "Weights", "S": 1, **weights, **{letter.lower(): item for letter, item in weights.items()}}]
    columns = parse_short_format(
        _choose_format(options, weights),
        {item: _make_field(item) for item in _HEADINGS},
        "sprio: error: Invalid job format specification",
    )
    for line in render(columns, rows, None, header="noheader" not in options):
        print(line)
    return 0


def _collect_options(parsed: ParsedOptions, operands: list[str]) -> dict[str, str | None]:
    """Return sprio's validated options by name.

    Each -j without a value takes the next operand as its job list.
    """
    job_options = [("jobs", operands.pop(0)) for item in parsed if item == ("jobs", None) and operands]
    parsed = [item for item in parsed if item != ("jobs", None)] + job_options
    if operands:
        raise UsageError(f"sprio: error: Unrecognized option: {operands[0]}; use -j to select jobs")
    options = table.collect_options(parsed, "jobs", "partition", "user")
    if unknown_user := next((item for item in split_commas(options.get("user")) if uid_of(item) is None), None):
        raise CommandError(f"sprio: error: Invalid user: {unknown_user}")
    return options


def _resolve_job_id(name: str, controller: ControllerClient) -> str:
    """Resolve an ID such as `12_3` or `12+1` to the numeric job ID, as text. Raises CommandError."""
    try:
        return str(resolve_raw_job_id(name, controller))
    except (ValueError, RpcError) as error:
        is_transient = isinstance(error, RpcError) and error.is_transient
        raise CommandError(f"sprio: error: {error if is_transient else f'Invalid job id: {name}'}") from error


def _load_factors(controller: ControllerClient, options: Mapping[str, str | None]) -> list[tuple[str, Row]]:
    """Fetch the jobs' priority factors as (cluster name, record) pairs.

    Without --sibling, only a federated job's first copy is kept.
    """
    members = (
        cluster_selection.federation_members(controller)
        if cluster_selection.wants_federation("sprio", options, controller)
        else []
    )
    for client in members or [controller] if _needs_account_or_qos(options) else ():
        client.prefer_version(Version.V23_11)
    request, msg_type = PriorityFactorsRequest(), MessageType.REQUEST_PRIORITY_FACTORS
    responses = federation.query_members(
        members or [controller], lambda client: client.fetch(PriorityFactorsResponse, msg_type, request)
    )
    by_key: dict[object, tuple[str, Row]] = {}
    for client, response in responses:
        for row in response.priority_factors_list or ():
            row.job_id = row.job_id or row.step_id.job_id
            if client is responses[0][0] or federation.is_federated(row.job_id):
                key = row.job_id, row.partition, _shows_siblings(options) and client.cluster
                by_key.setdefault(key, (f"{client.cluster}" if members else "(null)", row))
    return list(by_key.values())


def _needs_account_or_qos(options: Mapping[str, str | None]) -> bool:
    """Return whether the output uses account or QOS names, which protocol 22.05 omits."""
    return bool(re.search(r"%[-.\d]*[no]", _choose_format(options, {})) or {*"no"} & {*(options.get("sort") or "")})


def _shows_siblings(options: Mapping[str, str | None]) -> bool:
    """Return whether --sibling or SPRIO_SIBLING asks for every cluster's copy of a federated job."""
    return "sibling" in options or "SPRIO_SIBLING" in os.environ


def _choose_format(options: Mapping[str, str | None], weights: dict[str, Any]) -> str:
    """Return sprio's format string: `-o`, or else SPRIO_FORMAT unless --long is set, or a built-in one.

    `weights` holds the priority weights by format letter. The default format omits factors without a weight.
    """
    factor_columns = "".join(
        f" %.{20 if letter == 'T' else 10}{letter}" for letter, weight in weights.items() if weight
    )
    user_column = " %.8u" if "user" in options else ""
    default = _LONG_FORMAT if "long" in options else f"%.15i %9r{user_column} %.10Y %.10S{factor_columns}"
    if "norm" in options:  # The site factor and nice have no normalized value.
        default = re.sub(r" %\.\d+[SN]", "", default).translate(str.maketrans("YABFJPQT", "yabfjpqt"))
        default = re.sub(r"%\.(\d+[yabfjpqt])", r"%\1", default)
    default = default.replace("%9r", "%9r %.8c") if _shows_siblings(options) else default
    return options.get("format") or ("long" not in options and os.environ.get("SPRIO_FORMAT")) or default


def _make_field(letter: str) -> FormatField:
    """Define sprio's output field for a format letter, which also keys its value in each row."""

    def format_value(row: dict[str, Any], _: object) -> str:
        """Format the row's value, with decimals only for normalized priorities (lowercase letters)."""
        value = row.get(letter, "")
        return (
            f"{value:.{0 if letter.isupper() else 14 if letter == 'y' else 7}f}"
            if isinstance(value, float)
            else str(value)
        )

    return FormatField(_HEADINGS[letter], format_value)


def _values_by_letter(row: Row, weights: dict[str, Any]) -> dict[str, Any]:
    """Return a job's priority factors and identifying fields, keyed by sprio's format letters.

    A factor's uppercase letter has its weighted value, and the lowercase one its normalized value.
    """
    values = dict[str, Any]()
    factors = row if row.prio_factors == PriorityFactors() else row.prio_factors  # A nested record since 23.02.
    for letter, (_, name) in _FACTORS.items():
        values[letter] = getattr(factors, f"priority_{name}")
        values[letter.lower()] = values[letter] / (weights[letter] or 1)
    site, nice = (0, 0) if row.direct_prio else (factors.priority_site - NICE_OFFSET, factors.nice - NICE_OFFSET)
    total = int(
        row.direct_prio or max(1, sum(values[item] for item in _FACTORS) + sum(factors.priority_tres) + site - nice)
    )
    tres = [
        item for item in zip(factors.tres_names, factors.priority_tres, factors.tres_weights, strict=False) if item[1]
    ]
    return values | {
        "i": row.job_id, "r": row.partition, "u": formatting.user_name(row.user_id), "uid": row.user_id,
        "o": row.account or "", "n": row.qos or "", "S": site, "N": nice, "Y": total, "y": total / 0xFFFFFFFF,
        "T": ",".join(f"{name}={value:.0f}" for name, value, _ in tres),
        "t": ",".join(f"{name}={value / weight:.2f}" for name, value, weight in tres),
    }  # fmt: skip


def _filter_and_sort(rows: list[dict[str, Any]], options: Mapping[str, str | None]) -> list[dict[str, Any]]:
    """Apply sprio's job, partition and user filters and --sort to rows keyed by format letter."""
    for option, keys in (("jobs", ["i"]), ("partition", ["r"]), ("user", ["u", "uid"])):
        if allowed := split_commas(options.get(option)):
            rows = [row for row in rows if any(str(row[key]) in allowed for key in keys)]
    for sort_spec in reversed(split_commas(options.get("sort"))):
        if sort_spec.lstrip("+-") not in _HEADINGS:
            raise CommandError(f"sprio: error: Invalid sort specification: {sort_spec}")
        rows.sort(key=itemgetter(sort_spec[-1]), reverse=sort_spec[0] == "-")
    return rows

"""The file format of `sacctmgr dump` and `load` (sacctmgr(1), FLAT FILE DUMP AND LOAD).

    Cluster - 'tux':Fairshare=1:QOS='normal'
    Parent - 'root'
    Account - 'physics':Description='small things':GrpTRES=cpu=64
    Parent - 'physics'
    User - 'alice':DefaultAccount='physics':MaxJobs=4

A file describes one cluster's account tree. A `Parent` line sets the parent account of the lines after it, and `QOS`
lines may appear among them.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from flurm.client import formatting
from flurm.client.accounting.connection import AccountingClient, split_commas
from flurm.client.accounting.table import match_keyword
from flurm.client.sacctmgr import fields as v
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.errors import EncodeError

_COORD_ACCOUNTS = v.FieldType(
    lambda text, _: [wire.DbCoord(spec, 1) for spec in split_commas(ascii_lower(text))],
    lambda accounts, _: ",".join(sorted(spec.name for spec in accounts or () if spec.direct)),
)
_WCKEYS = v.FieldType(
    lambda text, _: [wire.DbWckey(name=spec) for spec in split_commas(ascii_lower(text))],
    lambda keys, _: ",".join(sorted(spec.name for spec in keys or ())),
)


def _pick_fields(specs: Iterable[v.FieldSpec], names: str) -> list[v.FieldSpec]:
    """Return the field specifications with the given space-separated names, in that order."""
    by_name = {spec.keyword: spec for spec in specs}
    return [by_name[name] for name in names.split()]


LIMIT_FIELDS = (
    *_pick_fields(
        v.ASSOCIATION_FIELDS,
        "Comment DefaultQOS FairShare GrpTRESMins GrpTRESRunMins GrpTRES GrpJobs GrpJobsAccrue GrpSubmitJobs GrpWall "
        "MaxTRESMinsPerJob",
    ),
    v.FieldSpec("MaxTRESRunMins", "max_tres_run_mins", v.TRES),
    *_pick_fields(
        v.ASSOCIATION_FIELDS,
        "MaxTRESPerJob MaxTRESPerNode MaxJobs MaxJobsAccrue MaxSubmitJobs MaxWallDurationPerJob MinPrioThreshold "
        "Priority QOSLevel",
    ),
)
"""All fields of an association, in the order of Slurm's dump files."""
FIELDS_BY_TITLE = {
    "Cluster": (v.FieldSpec("Classification", "classification", v.CLASS),),
    "Parent": (),
    "Account": v.ACCOUNT_FIELDS,
    "User": (
        *_pick_fields(v.USER_FIELDS, "DefaultAccount DefaultWCKey AdminLevel"),
        v.FieldSpec("Coordinator", "coord_accts", _COORD_ACCOUNTS),
        v.FieldSpec("WCKeys", "wckey_list", _WCKEYS),
    ),
    "QOS": v.QOS_FIELDS,
}
"""The fields of the entity itself, as opposed to its association, by line title."""
_RECORD_TYPES = {"Cluster": wire.DbCluster, "Account": wire.DbAccount, "User": wire.DbUser, "QOS": wire.DbQos}
_PARTITION = v.FieldSpec("Partition", "partition")
_TITLE = re.compile(r"([A-Za-z]+)\s*-\s*")
_KEY = re.compile(r"([A-Za-z]+)\s*([+-]?)=\s*")
_END = r"\s*(?::\s*|#.*|$)"
_QUOTED = re.compile(rf"""(['"])(?P<text>.*?)\1{_END}""")
_BARE = re.compile(rf"""(?P<text>(?:\bgres/[^:=,]+:(?=[^:=,]+=)|\\#|[^:#'"])*?){_END}""")
"""Slurm writes the colon of gres/gpu:a100=2 without quotes."""


class DumpLine(NamedTuple):
    """One tokenized line of a `sacctmgr dump` file.

    `title` is its first word, such as `Account`, and `parent` the account of the preceding `Parent` line. `pairs` holds
    `(key, sign before the =, value)`.
    """

    number: int
    title: str
    name: str
    parent: str
    pairs: list[tuple[str, str, str]]
    spelling: str
    """The name as written. `name` is in lower case."""


class DumpEntry(NamedTuple):
    """A `sacctmgr dump` line with its cluster, account, user or QOS record and its association."""

    line: DumpLine
    record: Any
    assoc: wire.DbAssocMembers


@contextmanager
def errors_at_line(number: int) -> Iterator[None]:
    """Re-raise parse and request errors as a ValueError that names the line number."""
    try:
        yield
    except (ValueError, PersistentRpcError, EncodeError) as error:
        raise ValueError(f"line {number}: {str(error).strip()}") from error


def parse_lines(text: str) -> list[DumpLine]:
    """Parse a `sacctmgr dump` file, skipping blank lines and comments. Raises ValueError."""
    lines, parent = [], ""
    for number, raw in enumerate(text.split("\n"), 1):
        if not (stripped := raw.strip()) or stripped.startswith("#"):
            continue
        with errors_at_line(number):
            line = _parse_line(number, stripped, parent)
        parent = line.name if line.title == "Parent" else parent
        lines.append(line)
    return lines


def _parse_line(number: int, text: str, parent: str) -> DumpLine:
    """Tokenize line `number` of a `sacctmgr dump` file: `TITLE - NAME:Key=Value:...`.

    `parent` is the account of the preceding `Parent` line. Raises ValueError.
    """
    titles = {known_title.lower(): known_title for known_title in FIELDS_BY_TITLE}
    if not (head := _TITLE.match(text)) or not (title := titles.get(head[1].lower())):
        raise ValueError(f"expected one of {', '.join(FIELDS_BY_TITLE)}, a dash and a name, found {text[:40]!r}")
    name, offset = _scan_value(text, head.end())
    if not name or not name.isprintable() or re.search("[=,]", name):
        raise ValueError(f"expected one name followed by :Key=Value pairs, found {name[:40]!r}")
    pairs = []
    while offset < len(text) and text[offset] != "#":
        if not (key := _KEY.match(text, offset)):
            raise ValueError(f"expected Key=Value, found {text[offset : offset + 40]!r}")
        value, offset = _scan_value(text, key.end())
        pairs.append((key[1], key[2], value))
    if title in ("Account", "User") and not parent:
        raise ValueError(f"expected a line such as \"Parent - '{ROOT}'\" before this line")
    if title == "Parent" and pairs:
        raise ValueError(f"{pairs[0][0]} belongs on the Account line; a Parent line contains only the account name")
    return DumpLine(number, title, ascii_lower(name), parent, pairs, name)


def _scan_value(text: str, offset: int) -> tuple[str, int]:
    """Return the quoted or bare value at `offset` and the offset of the next token."""
    if not (match := _QUOTED.match(text, offset) or _BARE.match(text, offset)):
        raise ValueError(f"quotes must enclose the whole value, found {text[offset : offset + 40]!r}")
    if re.search("[\u2018\u2019\u201c\u201d]", match["text"][:1]):
        raise ValueError(f"expected plain quotes, found {match['text'][:40]!r}")
    return match["text"].replace("\\#", "#").strip(), match.end()


def parse_entry(line: DumpLine, client: AccountingClient) -> DumpEntry:
    """Convert any `sacctmgr dump` line except a `Parent` line to wire records. Raises ValueError."""
    record, assoc = _RECORD_TYPES[line.title](name=line.name), wire.DbAssocMembers()
    match line.title:
        case "Cluster":
            assoc.acct = ROOT
        case "Account":
            assoc.acct, assoc.parent_acct = line.name, line.parent
        case "User":
            assoc.acct, assoc.user = line.parent, line.name
    entity_fields = FIELDS_BY_TITLE[line.title]
    partition_fields = [_PARTITION] if line.title == "User" else []
    assoc_fields = (*LIMIT_FIELDS, *v.SINGLE_TRES_FIELDS, *partition_fields) if assoc.acct else ()
    by_keyword = {keyword: candidate for candidate in (*entity_fields, *assoc_fields) for keyword in candidate.keywords}
    with errors_at_line(line.number):
        for key, sign, text in line.pairs:
            spec = match_keyword(key, by_keyword, "key")
            if sign and spec.kind is not v.QOS_LIST:
                raise ValueError(f"{key}{sign}= is not allowed: += and -= apply only to an association's QOS")
            if not text and spec.kind not in (v.TEXT, v.QOS_LIST, v.PREEMPT_LIST, _COORD_ACCOUNTS, _WCKEYS):
                raise ValueError(f"{key}= has no value")
            if text or spec.kind in (v.QOS_LIST, v.PREEMPT_LIST):
                spec.assign(record if spec in entity_fields else assoc, _parse_field(spec, sign + text, client))
    return DumpEntry(line, record, assoc)


def _parse_field(spec: v.FieldSpec, text: str, client: AccountingClient) -> object:
    """Parse a field's value in a `sacctmgr dump` file, where a numeric PreemptExemptTime is seconds."""
    if spec.field == "preempt_exempt_time" and text.isdecimal():
        return v.COUNT.parse(text, client)  # dumps store it in seconds
    return spec.kind.parse(text, client)


def format_dump_line(
    title: str, name: str, record: Any, assoc: wire.DbAssocMembers | None, client: AccountingClient
) -> str:
    """Format the `sacctmgr dump` line of an entity and its association, omitting unset fields."""
    fields = [(spec, record) for spec in FIELDS_BY_TITLE[title]]
    if assoc is not None:
        fields = [(_PARTITION, assoc), *fields, *((spec, assoc) for spec in LIMIT_FIELDS)]
    pairs = (
        (_DUMP_SPELLINGS.get(spec.keyword, spec.keyword), _format_field(spec, getattr(source, spec.field), client))
        for spec, source in fields
    )
    return ":".join([f"{title} - {_quote(name)}", *(f"{key}={text}" for key, text in pairs if text)])


_DUMP_SPELLINGS = {"FairShare": "Fairshare", "MinPrioThreshold": "MinPrioThresh", "QOSLevel": "QOS"}


def _format_field(spec: v.FieldSpec, raw: Any, client: AccountingClient) -> str:
    """Format a field's wire value `raw` for a `sacctmgr dump` file, or return "" if it is unset."""
    if spec.kind in (v.COUNT, v.MINUTES, v.SHARES):
        return str(raw) if raw < NO_VAL else ""
    text = (
        client.format_tres(raw, _format_whole_memory)
        if spec.kind is v.TRES
        else str(spec.kind.format(raw, client) or "")
    )
    if not text or (spec.kind is v.LEVEL and text in ("None", "Not Set")):
        return ""
    return text if spec.kind is v.TRES and ":" not in text else _quote(text)


def _format_whole_memory(mib: int) -> str:
    """Format a memory size without a fraction, because Slurm prints `1.50G` but cannot load it."""
    return f"{mib}M" if "." in (text := formatting.format_memory(mib)) else text


def _quote(text: str) -> str:
    """Quote a value with a quote character that it does not contain, and escape `#`, which ends a line in Slurm."""
    quote = '"' if "'" in text else "'"
    return quote + " ".join(text.splitlines()).replace(quote, "`").replace("#", "\\#") + quote

"""The file of `sacctmgr dump` and `load`: one cluster's tree of accounts (sacctmgr(1), FLAT FILE DUMP AND LOAD).

    Cluster - 'tux':Fairshare=1:QOS='normal'
    Parent - 'root'
    Account - 'physics':Description='small things':GrpTRES=cpu=64
    Parent - 'physics'
    User - 'alice':DefaultAccount='physics':MaxJobs=4

`Parent` says below which account the next lines lie; `QOS` lines may stand among them. Here are the form of lines and
the keys that each kind has.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from flurm.client import texts
from flurm.client.accounting.asking import Accounts, parts
from flurm.client.accounting.table import named
from flurm.client.sacctmgr import values as v
from flurm.core.records.case import lowered
from flurm.core.records.registry import ROOT
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.errors import EncodeError

__all__ = ["LIMITS", "OWN", "Entry", "Line", "entry_of", "lines_in", "text_of_line", "told_at"]

_COORDINATED = v.Kind(
    lambda text, _: [wire.DbCoord(each, 1) for each in parts(lowered(text))],
    lambda accounts, _: ",".join(sorted(each.name for each in accounts or () if each.direct)),
)
_KEYS = v.Kind(
    lambda text, _: [wire.DbWckey(name=each) for each in parts(lowered(text))],
    lambda keys, _: ",".join(sorted(each.name for each in keys or ())),
)


def _some(values: Iterable[v.Value], words: str) -> list[v.Value]:
    by_word = {each.word: each for each in values}
    return [by_word[word] for word in words.split()]


LIMITS = (
    *_some(
        v.OF_ASSOCIATIONS,
        "Comment DefaultQOS FairShare GrpTRESMins GrpTRESRunMins GrpTRES GrpJobs GrpJobsAccrue GrpSubmitJobs GrpWall "
        "MaxTRESMinsPerJob",
    ),
    v.Value("MaxTRESRunMins", "max_tres_run_mins", v.TRES),
    *_some(
        v.OF_ASSOCIATIONS,
        "MaxTRESPerJob MaxTRESPerNode MaxJobs MaxJobsAccrue MaxSubmitJobs MaxWallDurationPerJob MinPrioThreshold "
        "Priority QOSLevel",
    ),
)
"""All that an association has, in the order of Slurm's files."""
OWN = {
    "Cluster": (v.Value("Classification", "classification", v.CLASS),),
    "Parent": (),
    "Account": v.OF_ACCOUNTS,
    "User": (
        *_some(v.OF_USERS, "DefaultAccount DefaultWCKey AdminLevel"),
        v.Value("Coordinator", "coord_accts", _COORDINATED),
        v.Value("WCKeys", "wckey_list", _KEYS),
    ),
    "QOS": v.OF_QOS,
}
"""By the title of a line: what it can say of the thing itself."""
_RECORDS = {"Cluster": wire.DbCluster, "Account": wire.DbAccount, "User": wire.DbUser, "QOS": wire.DbQos}
_PARTITION = v.Value("Partition", "partition")
_TITLE = re.compile(r"([A-Za-z]+)\s*-\s*")
_KEY = re.compile(r"([A-Za-z]+)\s*([+-]?)=\s*")
_END = r"\s*(?::\s*|#.*|$)"
_QUOTED = re.compile(rf"""(['"])(?P<text>.*?)\1{_END}""")
_BARE = re.compile(rf"""(?P<text>(?:\bgres/[^:=,]+:(?=[^:=,]+=)|\\#|[^:#'"])*?){_END}""")
"""Slurm writes the colon of gres/gpu:a100=2 without quotes."""


class Line(NamedTuple):
    """`pairs` are keys, the signs before their `=`, and values."""

    number: int
    title: str
    name: str
    parent: str
    pairs: list[tuple[str, str, str]]


class Entry(NamedTuple):
    """What a line means: the cluster, account, user or QOS, and its association, as far as the line tells of them."""

    line: Line
    record: Any
    place: wire.DbAssocMembers


@contextmanager
def told_at(number: int) -> Iterator[None]:
    """What is wrong meanwhile is raised as a ValueError that names this line."""
    try:
        yield
    except (ValueError, TurnedDown, EncodeError) as error:
        raise ValueError(f"line {number}: {str(error).strip()}") from error


def lines_in(text: str) -> list[Line]:
    """Those that say something. Raises ValueError."""
    found, parent = [], ""
    for number, raw in enumerate(text.split("\n"), 1):
        if not (written := raw.strip()) or written.startswith("#"):
            continue
        with told_at(number):
            line = _line(number, written, parent)
        parent = line.name if line.title == "Parent" else parent
        found.append(line)
    return found


def _line(number: int, text: str, parent: str) -> Line:
    titles = {each.lower(): each for each in OWN}
    if not (head := _TITLE.match(text)) or not (title := titles.get(head[1].lower())):
        raise ValueError(f"expected one of {', '.join(OWN)}, a dash and a name, found {text[:40]!r}")
    name, at = _value(text, head.end())
    if not name or not name.isprintable() or re.search("[=,]", name):
        raise ValueError(f"expected one name followed by :Key=Value pairs, found {name[:40]!r}")
    pairs = []
    while at < len(text) and text[at] != "#":
        if not (key := _KEY.match(text, at)):
            raise ValueError(f"expected Key=Value, found {text[at : at + 40]!r}")
        value, at = _value(text, key.end())
        pairs.append((key[1], key[2], value))
    if title in ("Account", "User") and not parent:
        raise ValueError(f"expected a line such as \"Parent - '{ROOT}'\" before this line")
    if title == "Parent" and pairs:
        raise ValueError(f"{pairs[0][0]} belongs on the Account line; a Parent line contains only the account name")
    return Line(number, title, lowered(name), parent, pairs)


def _value(text: str, at: int) -> tuple[str, int]:
    """The one that begins there, and where the next thing does."""
    if not (found := _QUOTED.match(text, at) or _BARE.match(text, at)):
        raise ValueError(f"quotes must enclose the whole value, found {text[at : at + 40]!r}")
    if re.search("[\u2018\u2019\u201c\u201d]", found["text"][:1]):
        raise ValueError(f"expected plain quotes, found {found['text'][:40]!r}")
    return found["text"].replace("\\#", "#").strip(), found.end()


def entry_of(line: Line, asked: Accounts) -> Entry:
    """Of any line but a parent's. Raises ValueError."""
    record, place = _RECORDS[line.title](name=line.name), wire.DbAssocMembers()
    match line.title:
        case "Cluster":
            place.acct = ROOT
        case "Account":
            place.acct, place.parent_acct = line.name, line.parent
        case "User":
            place.acct, place.user = line.parent, line.name
    own = OWN[line.title]
    of_place = (*LIMITS, *v.OF_ONE_TRES, *[_PARTITION] * (line.title == "User")) if place.acct else ()
    known = {word: each for each in (*own, *of_place) for word in each.words}
    with told_at(line.number):
        for key, sign, text in line.pairs:
            value = named(key, known, "key")
            if sign and value.kind is not v.SOME_QOS:
                raise ValueError(f"{key}{sign}= is not allowed: += and -= apply only to an association's QOS")
            if not text and value.kind not in (v.TEXT, v.SOME_QOS, v.PREEMPTED, _COORDINATED, _KEYS):
                raise ValueError(f"{key}= has no value")
            if text or value.kind in (v.SOME_QOS, v.PREEMPTED):
                value.put(record if value in own else place, _read(value, sign + text, asked))
    return Entry(line, record, place)


def _read(value: v.Value, text: str, asked: Accounts) -> object:
    if value.field == "preempt_exempt_time" and text.isdecimal():
        return v.COUNT.read(text, asked)  # a dump has it in seconds
    return value.kind.read(text, asked)


def text_of_line(title: str, name: str, record: Any, place: wire.DbAssocMembers | None, asked: Accounts) -> str:
    """The line of a thing and its association, with what is set of them."""
    said = [(each, record) for each in OWN[title]]
    if place is not None:
        said = [(_PARTITION, place), *said, *((each, place) for each in LIMITS)]
    pairs = ((_SPELT.get(each.word, each.word), _written(each, getattr(its, each.field), asked)) for each, its in said)
    return ":".join([f"{title} - {_quoted(name)}", *(f"{key}={text}" for key, text in pairs if text)])


_SPELT = {"FairShare": "Fairshare", "MinPrioThreshold": "MinPrioThresh", "QOSLevel": "QOS"}


def _written(value: v.Value, held: Any, asked: Accounts) -> str:
    if value.kind in (v.COUNT, v.MINUTES, v.SHARES):
        return str(held) if held < NO_VAL else ""
    text = asked.tres_text(held, _whole) if value.kind is v.TRES else str(value.kind.shown(held, asked) or "")
    if not text or (value.kind is v.LEVEL and text in ("None", "Not Set")):
        return ""
    return text if value.kind is v.TRES and ":" not in text else _quoted(text)


def _whole(mib: int) -> str:
    """Slurm shows 1.50G, and does not load it."""
    return f"{mib}M" if "." in (text := texts.memory(mib)) else text


def _quoted(text: str) -> str:
    """In the kind of quotes that it does not hold. Slurm's load ends a line at a bare #."""
    quote = '"' if "'" in text else "'"
    return quote + " ".join(text.splitlines()).replace(quote, "`").replace("#", "\\#") + quote

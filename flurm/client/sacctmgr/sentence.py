"""A command of sacctmgr behind its verb: what kind of thing, which of them, and what they are to be."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, NamedTuple, cast

from flurm.client.accounting.asking import Accounts, parts, unquoted
from flurm.client.accounting.table import named
from flurm.client.sacctmgr import values as v
from flurm.client.shortened import words as shortened
from flurm.core.records.case import lowered
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag

__all__ = ["THINGS", "Sentence"]


class Thing(NamedTuple):
    """`names` is the filter that bare words go to; `message` ends the names of its requests."""

    title: str
    names: str
    message: str
    record: Any
    filters: str
    own: tuple[v.Value, ...] = ()
    has_associations: bool = True


_federation = partial(wire.DbFederation, 1)
_PLACES = "accounts users clusters partitions"
THINGS = {
    "account": Thing("Account", "accounts", "ACCOUNTS", wire.DbAccount, "accounts clusters", v.OF_ACCOUNTS),
    "association": Thing("Association", "accounts", "ASSOCS", wire.DbAssocMembers, _PLACES),
    "cluster": Thing("Cluster", "clusters", "CLUSTERS", wire.DbCluster, "clusters federations", v.OF_CLUSTERS),
    "coordinator": Thing("Coordinator", "users", "ACCOUNT_COORDS", wire.DbUser, "accounts users", (), False),
    "federation": Thing("Federation", "federations", "FEDERATIONS", _federation, "clusters", v.OF_FEDERATIONS, False),
    "qos": Thing("Name", "qos", "QOS", wire.DbQos, "", v.OF_QOS, False),
    "user": Thing("User", "users", "USERS", wire.DbUser, _PLACES, v.OF_USERS),
}


_BY_VALUE = {
    "account": "description organization parents users",
    "association": "ids parents qos defaultqos",
    "federation": "federations",
    "qos": "ids description",
    "user": "adminlevel defaultaccount defaultwckey",
}
"""Further filters of a list."""
_NEW_NAME = v.Value("NewName", "name")
_NEVER_EMPTY = ("parent_acct", "flags", "default_acct", "name")
"""Where no value at all is a slip; it takes a list of QOS or a federation away."""
_STEMS = (
    "c", "default", "fe", "grp", "grpcpu", "grptre", "max", "maxcpu", "maxjobsaccruep", "maxtre", "min", "p", "preemp",
    "usage",
)  # fmt: skip
"""Several keys begin with each, so it takes more than that to set one."""
_WISHES = (
    "witha[ssociations] withc[oordinators] withf[ederation] withd[eleted] withs[ubaccounts] withr[awqoslevel] "
    "onlyd[efaults] woli[mits] wopl[imits] wopi[nfo]"
)
"""Bare words of a list that are no names."""
_ASKED_AS = {
    "withdeleted": ("with_deleted", AssocCondFlag.WITH_DELETED),
    "withsubaccounts": ("with_sub_accts", AssocCondFlag.SUB_ACCTS),
    "withrawqoslevel": ("with_raw_qos", AssocCondFlag.RAW_QOS),
    "onlydefaults": ("only_defs", AssocCondFlag.ONLY_DEFS),
    "woplimits": ("without_parent_limits", AssocCondFlag.WOPL),
    "wopinfo": ("without_parent_info", AssocCondFlag.WOPI),
}
"""In a filter of associations: the field of older releases, and the flag of newer ones."""


class Sentence:
    """Values count only where things are added, and behind `set`. Raises ValueError."""

    def __init__(self, verb: str, words: list[str], asked: Accounts) -> None:
        self.kind = named(entity := "".join(words[:1]), {name: name for name in THINGS}, "entity")
        if verb != "list" and entity.lower() == "c":
            raise ValueError(f'"{entity}" is ambiguous: it may be cluster or coordinator')
        self.asked, self.thing = asked, THINGS[self.kind]
        self.record, self.limits = self.thing.record(), wire.DbAssocMembers()
        self.which: dict[str, list[Any]] = {}
        self.wishes: set[str] = set()
        self.says_where = "where" in map(str.lower, words[1:])
        of_lists = f"format {self.thing.filters} {_BY_VALUE.get(self.kind, '')}"
        self._filters = (of_lists if verb == "list" else self.thing.filters).split()
        self._filters += ["wckeys"] * ((verb, self.kind) == ("add", "user"))
        self._is_change = verb == "modify"
        sets = False
        for word in words[1:]:
            if word.lower() in ("set", "where"):
                if (sets := word.lower() == "set") and verb in ("delete", "list"):
                    raise ValueError(f"`set` cannot be used with {verb}")
            elif verb == "list" and (wish := self._wish(word)):
                self.wishes.add(wish)
            else:
                key, _, text = word.partition("=") if "=" in word else (self._key_of_bare(word), "", word)
                self._take(key, text, chooses=not sets, sets=verb == "add" or (sets and verb == "modify"))

    def _key_of_bare(self, word: str) -> str:
        return "ids" if self.kind == "association" and word.replace(",", "").isdecimal() else "names"

    def _wish(self, word: str) -> str | None:
        wishes = _WISHES + " tree" * (self.kind in ("account", "association", "federation"))
        return next((each.full for each in shortened(wishes) if each.is_meant(word)), None)

    def _take(self, key: str, typed: str, *, chooses: bool, sets: bool) -> None:
        thing, known, text = self.thing, dict[str, Any](), unquoted(typed)
        if chooses:
            known = {"names": thing.names} | {each: each for each in self._filters}
        for each in (*thing.own, *v.OF_ASSOCIATIONS * thing.has_associations) if sets else ():
            known = {word: it for word, it in known.items() if word not in (each.word.lower(), f"{each.word.lower()}s")}
            known |= dict.fromkeys(each.words, each)
        if sets and self._is_change and self.kind == "user":
            known[_NEW_NAME.word] = _NEW_NAME
        found = named(key.rstrip("+-"), known, "option")
        if isinstance(found, v.Value) and _is_vague(key.rstrip("+-"), found.word):
            raise ValueError(f"the abbreviation {key}= is ambiguous; use a longer name such as {found.word}=")
        if (sign := key.strip(key.rstrip("+-"))) and getattr(found, "kind", None) not in v.SIGNED:
            raise ValueError(f"{sign}= applies only to QOS, flags, features and a federation's clusters")
        if isinstance(found, v.Value) and not parts(text) and (sign or self._needs_text(found)):
            raise ValueError(f"{key}= requires a value")
        if isinstance(found, v.Value):
            whose = self.record if found in (*thing.own, _NEW_NAME) else self.limits
            found.put(whose, found.kind.read(sign + text, self.asked))
        elif not text and self._may_be_none(found, is_quoted=bool(typed)):
            self.which.setdefault(found, []).append("")
        elif not parts(text):
            raise ValueError(f"{key}= requires a value")
        else:
            self.which.setdefault(found, []).extend(parts(lowered(text)))

    def _needs_text(self, value: v.Value) -> bool:
        """No keeper takes amounts away for an empty list of them, and FLURM's keep a text that is set to nothing."""
        return value.field in _NEVER_EMPTY or (self._is_change and (value.kind is v.TRES or value in v.OF_ACCOUNTS))

    def _may_be_none(self, word: str, *, is_quoted: bool) -> bool:
        """`partition=""` are associations without one. Where users are changed, no value at all may be a slip."""
        return word in ("users", "partitions") if self.kind == "association" else word == "partitions" and is_quoted

    @property
    def is_about_places(self) -> bool:
        """Whether accounts or users are chosen by where they are."""
        return bool(self.which.keys() & {*_PLACES.split(), "parents"} - {self.thing.names})

    def number(self, verb: str) -> int:
        """Of the request."""
        if f"DBD_{verb}_{self.thing.message}" not in Dbd.__members__:
            raise ValueError(
                f"a {self.kind} can only be added or deleted; to list coordinators, use `list user withcoord`"
            )
        return Dbd[f"DBD_{verb}_{self.thing.message}"]

    def places(self) -> wire.DbAssocCond:
        """The associations that are meant."""
        get = self.which.get
        users = get("users", [] if self.kind == "user" else None)
        accounts = ["root"] if self.kind == "cluster" else get("accounts")
        cond = wire.DbAssocCond(accounts, get("clusters"), user_list=users, partition_list=get("partitions"))
        cond.parent_acct_list = get("parents")
        if self.kind == "association":
            cond.id_list, cond.qos_list, cond.def_qos_id_list = get("ids"), self._ids("qos"), self._ids("defaultqos")
        for field, flag in (_ASKED_AS[each] for each in self.wishes & _ASKED_AS.keys()):
            setattr(cond, field, 1)
            cond.flags |= flag
        return cond

    def cond(self) -> Any:
        """The things that are meant."""
        get = self.which.get
        level = v.LEVEL.read(get("adminlevel", [""])[0], self.asked) if "adminlevel" in self.which else 0
        return {
            "account": wire.DbAccountCond(self.places(), get("description"), organization_list=get("organization")),
            "association": self.places(),
            "cluster": wire.DbClusterCond(0, self.which.get("clusters"), self.which.get("federations")),
            "federation": wire.DbFederationCond(self.which.get("clusters"), self.which.get("federations")),
            "coordinator": wire.DbdAccountCoords(self.which.get("accounts", []), wire.DbUserCond(0, self.places())),
            "qos": wire.DbQosCond(get("description"), id_list=get("ids"), name_list=get("qos")),
            "user": wire.DbUserCond(cast(int, level), self.places(), get("defaultaccount"), get("defaultwckey")),
        }[self.kind]

    def _ids(self, word: str) -> list[Any] | None:
        """Of the QOS that it names."""
        return [str(self.asked.id_of("qos", each)) for each in self.which.get(word, ())] or None


def _is_vague(key: str, word: str) -> bool:
    if re.fullmatch("max(jobs|submit|submitjobs|tres|tresrunmins)p(er?)?", key.lower()):  # per what?
        return True
    return any(stem.startswith(key.lower()) and word.lower().startswith(stem) for stem in _STEMS)

"""Parses the part of a sacctmgr command after the verb: the entity type, the filters and the values to set."""

import re
from functools import partial
from typing import Any, NamedTuple, cast

from flurm.client.abbreviations import parse_keywords
from flurm.client.accounting.connection import AccountingClient, split_commas, strip_quotes
from flurm.client.accounting.table import match_keyword
from flurm.client.sacctmgr import fields as v
from flurm.core.records.name_case import ascii_lower
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag


class EntitySpec(NamedTuple):
    """The filters, fields and requests of one sacctmgr entity type.

    Arguments without a key go to `name_filter`. The names of the entity's message types end in `message_suffix`.
    """

    title: str
    name_filter: str
    message_suffix: str
    make_record: Any
    filters: str
    fields: tuple[v.FieldSpec, ...] = ()
    has_associations: bool = True


_federation = partial(wire.DbFederation, 1)
_ASSOC_FILTERS = "accounts users clusters partitions"
ENTITY_SPECS = {
    "account": EntitySpec("Account", "accounts", "ACCOUNTS", wire.DbAccount, "accounts clusters", v.ACCOUNT_FIELDS),
    "association": EntitySpec("Association", "accounts", "ASSOCS", wire.DbAssocMembers, _ASSOC_FILTERS),
    "cluster": EntitySpec("Cluster", "clusters", "CLUSTERS", wire.DbCluster, "clusters federations", v.CLUSTER_FIELDS),
    "coordinator": EntitySpec("Coordinator", "users", "ACCOUNT_COORDS", wire.DbUser, "accounts users", (), False),
    "federation": EntitySpec(
        "Federation", "federations", "FEDERATIONS", _federation, "clusters", v.FEDERATION_FIELDS, False
    ),
    "qos": EntitySpec("Name", "qos", "QOS", wire.DbQos, "", v.QOS_FIELDS, False),
    "user": EntitySpec("User", "users", "USERS", wire.DbUser, _ASSOC_FILTERS, v.USER_FIELDS),
}


_LIST_FILTERS = {
    "account": "description organization parents users",
    "association": "ids parents qos defaultqos",
    "federation": "federations",
    "qos": "ids description",
    "user": "adminlevel defaultaccount defaultwckey",
}
"""Additional filters that only `list` accepts."""
_NEW_NAME = v.FieldSpec(
    "NewName", "name", v.FieldType(lambda text, client: client.spell_user(text), lambda value, _: value)
)
_NEVER_EMPTY = ("parent_acct", "flags", "default_acct", "name")
"""Fields for which an empty value is a mistake. For a QOS list or a federation, it clears the field."""
_AMBIGUOUS_PREFIXES = (
    "c", "default", "fe", "grp", "grpcpu", "grptre", "max", "maxcpu", "maxjobsaccruep", "maxtre", "min", "p", "preemp",
    "usage",
)  # fmt: skip
"""Several keys begin with each of these, so setting one needs a longer abbreviation."""
_LIST_SWITCHES = (
    "witha[ssociations] withc[oordinators] withf[ederation] withd[eleted] withs[ubaccounts] withr[awqoslevel] "
    "onlyd[efaults] woli[mits] wopl[imits] wopi[nfo]"
)
"""Bare arguments of `list` that are switches, not names."""
_COND_FIELDS_BY_SWITCH = {
    "withdeleted": ("with_deleted", AssocCondFlag.WITH_DELETED),
    "withsubaccounts": ("with_sub_accts", AssocCondFlag.SUB_ACCTS),
    "withrawqoslevel": ("with_raw_qos", AssocCondFlag.RAW_QOS),
    "onlydefaults": ("only_defs", AssocCondFlag.ONLY_DEFS),
    "woplimits": ("without_parent_limits", AssocCondFlag.WOPL),
    "wopinfo": ("without_parent_info", AssocCondFlag.WOPI),
}
"""For an association filter: the field that older releases read and the flag that newer ones read."""


class ParsedCommand:
    """A sacctmgr command's entity type, filters, switches and values to set.

    Values are accepted only by `add` and after `set`. The constructor raises ValueError for invalid arguments.
    """

    def __init__(self, verb: str, args: list[str], client: AccountingClient) -> None:
        """Parse the `args` after a sacctmgr verb, starting with the entity type. Raises ValueError.

        Values to set go into `record` for the entity itself and into `limits` for its associations. `client` resolves
        QOS and TRES names.
        """
        self.kind = match_keyword(entity := "".join(args[:1]), {name: name for name in ENTITY_SPECS}, "entity")
        if verb != "list" and entity.lower() == "c":
            raise ValueError(f'"{entity}" is ambiguous: it may be cluster or coordinator')
        self.client, self.entity = client, ENTITY_SPECS[self.kind]
        self.record, self.limits = self.entity.make_record(), wire.DbAssocMembers()
        self.filters: dict[str, list[Any]] = {}
        self.users_as_typed: list[str] = []
        self.switches: set[str] = set()
        self.has_where = "where" in map(str.lower, args[1:])
        list_filters = f"format {self.entity.filters} {_LIST_FILTERS.get(self.kind, '')}"
        self._filter_names = (list_filters if verb == "list" else self.entity.filters).split()
        if (verb, self.kind) == ("add", "user"):
            self._filter_names.append("wckeys")
        self._is_modify = verb == "modify"
        in_set_clause = False
        for arg in args[1:]:
            if arg.lower() in ("set", "where"):
                if (in_set_clause := arg.lower() == "set") and verb in ("delete", "list"):
                    raise ValueError(f"`set` cannot be used with {verb}")
            elif verb == "list" and (switch := self._match_switch(arg)):
                self.switches.add(switch)
            else:
                key, _, text = arg.partition("=") if "=" in arg else (self._implicit_key(arg), "", arg)
                self._parse_pair(
                    key,
                    text,
                    allow_filters=not in_set_clause,
                    allow_values=verb == "add" or (in_set_clause and verb == "modify"),
                )

    def _implicit_key(self, arg: str) -> str:
        """Return the filter that an argument without `=` belongs to."""
        return "ids" if self.kind == "association" and arg.replace(",", "").isdecimal() else "names"

    def _match_switch(self, arg: str) -> str | None:
        """Return the full name of the list switch that `arg` abbreviates, or None."""
        switches = _LIST_SWITCHES
        if self.kind in ("account", "association", "federation"):
            switches += " tree"
        return next((switch.full for switch in parse_keywords(switches) if switch.matches(arg)), None)

    def _parse_pair(self, key: str, raw: str, *, allow_filters: bool, allow_values: bool) -> None:
        """Store one `key=value` argument as a filter or as a value to set."""
        entity, text = self.entity, strip_quotes(raw)
        keywords = self._accepted_keywords(allow_filters=allow_filters, allow_values=allow_values)
        matched = match_keyword(key.rstrip("+-"), keywords, "option")
        if isinstance(matched, v.FieldSpec) and _is_ambiguous(key.rstrip("+-"), matched.keyword):
            raise ValueError(f"the abbreviation {key}= is ambiguous; use a longer name such as {matched.keyword}=")
        if (sign := key.strip(key.rstrip("+-"))) and getattr(matched, "kind", None) not in v.SIGNED_TYPES:
            raise ValueError(f"{sign}= applies only to QOS, flags, features and a federation's clusters")
        if isinstance(matched, v.FieldSpec) and not split_commas(text) and (sign or self._requires_value(matched)):
            raise ValueError(f"{key}= requires a value")
        if isinstance(matched, v.FieldSpec):
            target = self.record if matched in (*entity.fields, _NEW_NAME) else self.limits
            matched.assign(target, matched.kind.parse(sign + text, self.client))
        elif not text and self._allows_empty_filter(matched, is_quoted=bool(raw)):
            self.filters.setdefault(matched, []).append("")
        elif not split_commas(text):
            raise ValueError(f"{key}= requires a value")
        else:
            self.filters.setdefault(matched, []).extend(split_commas(ascii_lower(text)))
            self.users_as_typed += split_commas(text) if matched == "users" else []

    def _accepted_keywords(self, *, allow_filters: bool, allow_values: bool) -> dict[str, Any]:
        """Map each accepted keyword to its filter name or `FieldSpec`. A field hides a filter of the same name."""
        entity, keywords = self.entity, dict[str, Any]()
        if allow_filters:
            keywords = {"names": entity.name_filter} | {item: item for item in self._filter_names}
        fields = (*entity.fields, *v.ASSOCIATION_FIELDS) if entity.has_associations else entity.fields
        for item in fields if allow_values else ():
            keywords = {
                keyword: meaning
                for keyword, meaning in keywords.items()
                if keyword not in (item.keyword.lower(), f"{item.keyword.lower()}s")
            }
            keywords |= dict.fromkeys(item.keywords, item)
        if allow_values and self._is_modify and self.kind == "user":
            keywords[_NEW_NAME.keyword] = _NEW_NAME
        return keywords

    def _requires_value(self, spec: v.FieldSpec) -> bool:
        """Return whether an empty value is an error for this field.

        No server clears TRES limits for an empty list, and FLURM's servers keep a text that is set to nothing.
        """
        return spec.field in _NEVER_EMPTY or (self._is_modify and (spec.kind is v.TRES or spec in v.ACCOUNT_FIELDS))

    def _allows_empty_filter(self, keyword: str, *, is_quoted: bool) -> bool:
        """Return whether a filter may be empty, as `partition=""` is for associations without a partition.

        When users are changed the quotes are required, because a missing value may be a mistake.
        """
        return (
            keyword in ("users", "partitions") if self.kind == "association" else keyword == "partitions" and is_quoted
        )

    @property
    def filters_by_association(self) -> bool:
        """Whether accounts or users are selected by their associations."""
        return bool(self.filters.keys() & {*_ASSOC_FILTERS.split(), "parents"} - {self.entity.name_filter})

    def message_type(self, verb: str) -> int:
        """Return the DBD message type that applies `verb` to this entity. Raises ValueError if there is none."""
        if f"DBD_{verb}_{self.entity.message_suffix}" not in Dbd.__members__:
            raise ValueError(
                f"a {self.kind} can only be added or deleted; to list coordinators, use `list user withcoord`"
            )
        return Dbd[f"DBD_{verb}_{self.entity.message_suffix}"]

    def assoc_cond(self) -> wire.DbAssocCond:
        """Build the wire filter for the selected associations."""
        get = self.filters.get
        users = get("users", [] if self.kind == "user" else None)
        accounts = ["root"] if self.kind == "cluster" else get("accounts")
        cond = wire.DbAssocCond(accounts, get("clusters"), user_list=users, partition_list=get("partitions"))
        cond.parent_acct_list = get("parents")
        if self.kind == "association":
            cond.id_list, cond.qos_list, cond.def_qos_id_list = (
                get("ids"),
                self._qos_ids("qos"),
                self._qos_ids("defaultqos"),
            )
        for field, flag in (_COND_FIELDS_BY_SWITCH[switch] for switch in self.switches & _COND_FIELDS_BY_SWITCH.keys()):
            setattr(cond, field, 1)
            cond.flags |= flag
        return cond

    def cond(self) -> Any:
        """Build the wire filter for the selected entities."""
        get = self.filters.get
        level = v.LEVEL.parse(get("adminlevel", [""])[0], self.client) if "adminlevel" in self.filters else 0
        return {
            "account": wire.DbAccountCond(self.assoc_cond(), get("description"), organization_list=get("organization")),
            "association": self.assoc_cond(),
            "cluster": wire.DbClusterCond(0, self.filters.get("clusters"), self.filters.get("federations")),
            "federation": wire.DbFederationCond(self.filters.get("clusters"), self.filters.get("federations")),
            "coordinator": wire.DbdAccountCoords(
                self.filters.get("accounts", []), wire.DbUserCond(0, self.assoc_cond())
            ),
            "qos": wire.DbQosCond(get("description"), id_list=get("ids"), name_list=get("qos")),
            "user": wire.DbUserCond(cast(int, level), self.assoc_cond(), get("defaultaccount"), get("defaultwckey")),
        }[self.kind]

    def _qos_ids(self, keyword: str) -> list[Any] | None:
        """Return the ids of the QOS named in a filter, or None if it names none."""
        return [str(self.client.resolve_id("qos", name)) for name in self.filters.get(keyword, ())] or None


def _is_ambiguous(key: str, keyword: str) -> bool:
    """Return whether `key` is too short an abbreviation to identify `keyword`."""
    if re.fullmatch("max(jobs|submit|submitjobs|tres|tresrunmins)p(er?)?", key.lower()):  # ambiguous "Per" suffix
        return True
    return any(prefix.startswith(key.lower()) and keyword.lower().startswith(prefix) for prefix in _AMBIGUOUS_PREFIXES)

"""`sacctmgr ... resource`: the licenses of a server, and how many of them each cluster may give to its jobs."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, parts, unquoted
from flurm.client.sacctmgr.values import COUNT
from flurm.client.shortened import Word
from flurm.core.records.case import lowered
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, NO_VAL16
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import ResourceFlag, ResourceType
from protocol.versions import Version

__all__ = ["add", "delete", "is_meant", "modify", "show"]

_FILTERS = {"names": "name_list", "clusters": "cluster_list", "server": "server_list"}
_OF_LISTS = {
    "ids": "id_list", "servertype": "manager_list", "format": "format_list", "descriptions": "description_list",
    "allowed": "allowed_list", "percentallowed": "allowed_list",
}  # fmt: skip
_VALUES = {
    "count": "count", "allowed": "allocated", "percentallowed": "allocated", "lastconsumed": "last_consumed",
    "description": "description", "servertype": "manager", "type": "type", "flags": "flags",
}  # fmt: skip
_COLUMNS = (
    table.Column("Name", 10, lambda each: each.name),
    table.Column("Server", 10, lambda each: each.server),
    table.Column("Type", 8, lambda each: "License" if each.type == ResourceType.LICENSE else "Not Set"),
    table.Column("Count", 6, lambda each: each.count),
    table.Column("% Allocated", 11, lambda each: _percent(each, each.allocated, each.percent_used)),
    table.Column("ServerType", 10, lambda each: each.manager),
    table.Column("Cluster", 10, lambda each: each.clus_res_rec.cluster),
    table.Column("% Allowed", 10, lambda e: _percent(e, e.clus_res_rec.allowed, e.clus_res_rec.percent_allowed)),
    table.Column("Descr", 20, lambda each: each.description),
    table.Column("ID", 6, lambda each: each.id),
    table.Column("LastConsumed", 12, lambda each: each.last_consumed % NO_VAL),
    table.Column("Flags", 20, lambda each: "Absolute" if each.flags & ResourceFlag.ABSOLUTE else None),
)
_SIGNED_FLAGS = {"flags+": ResourceFlag.ADD, "flags-": ResourceFlag.REMOVE}
_WITH_CLUSTERS, _WITH_DELETED = Word("withclusters", 5), Word("withdeleted", 5)
_USUAL = "name,server,type,count,allocated,servertype"


def is_meant(word: str) -> bool:
    """Whether this entity is named; `res` are reservations."""
    return len(word) > 3 and "resources".startswith(word.lower())


def show(words: list[str], asked: Accounts, options: Mapping[str, str | None]) -> None:
    """Print those that are meant; `withclusters`: a line for each cluster. Raises ValueError."""
    rest = [word for word in words if not (_WITH_CLUSTERS.is_meant(word) or _WITH_DELETED.is_meant(word))]
    cond, _ = _read("list", rest, asked)
    cond.with_clusters = int(any(map(_WITH_CLUSTERS.is_meant, words)) or bool(cond.cluster_list))
    cond.with_deleted = int(any(map(_WITH_DELETED.is_meant, words)))
    wanted = ",".join(filter(None, cond.format_list or ())) or _USUAL + ",cluster,allowed" * cond.with_clusters
    columns = table.chosen(wanted, _COLUMNS, allocated="%Allocated", allowed="%Allowed", description="Descr")
    found = sorted(asked.items(Dbd.DBD_GET_RES, cond), key=lambda each: each.id)
    rows = [replace(each, clus_res_rec=its) for each in found for its in each.clus_res_list or [wire.DbClusRes()]]
    table.show(columns, rows, options)


def add(words: list[str], asked: Accounts) -> list[str]:
    """New ones, or further clusters for those that are there; lines that say what is new. Raises ValueError."""
    cond, wish = _read("add", words, asked)
    server, *others = cond.server_list or ["slurmdb"]
    clusters = list(dict.fromkeys(filter(None, cond.cluster_list or ())))
    if others:
        raise ValueError("specify only one server")
    if bool(clusters) != (wish.allocated != NO_VAL):
        raise ValueError("cluster= and allowed= must be specified together")
    if lacking := {*clusters} - {each.name for each in asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond())}:
        raise ValueError(f"unknown cluster '{min(lacking)}'")
    wishes = (replace(wish, name=name, server=server) for name in dict.fromkeys(cond.name_list or ()))
    return [line for each in wishes for line in _add_one(each, clusters, asked)]


def modify(words: list[str], asked: Accounts) -> Any:
    """The keeper's answer. Raises ValueError, TurnedDown."""
    cond, wish = _read("modify", words, asked)
    if wish == wire.DbRes():
        raise ValueError("specify what to change with `set KEY=VALUE`")
    if wish.allocated != NO_VAL and not cond.cluster_list:
        raise ValueError("allowed= applies to a cluster; specify it with `where cluster=NAME`")
    cond.with_clusters, wish.percent_used = int(bool(cond.cluster_list)), min(wish.allocated, NO_VAL16)
    return asked.ask(Dbd.DBD_MODIFY_RES, wire.DbdModifyResources(cond, wish))


def delete(words: list[str], asked: Accounts) -> Any:
    """From the clusters that are named, else altogether; the keeper's answer. Raises ValueError, TurnedDown."""
    cond, _ = _read("delete", words, asked)
    cond.with_clusters = int(bool(cond.cluster_list))
    return asked.ask(Dbd.DBD_REMOVE_RES, cond)


def _add_one(wish: wire.DbRes, clusters: list[str], asked: Accounts) -> list[str]:
    cond = wire.DbResCond(name_list=[wish.name], server_list=[wish.server])
    if known := asked.items(Dbd.DBD_GET_RES, cond):
        shared = asked.items(Dbd.DBD_GET_RES, replace(cond, with_clusters=1))
        served = {its.cluster for each in shared for its in each.clus_res_list or ()}
        record, clusters = known[0], [name for name in clusters if name not in served]
        if not clusters:
            return []
        if wish.count not in (NO_VAL, record.count):
            raise ValueError(
                f"resource '{wish.name}' already exists with count {record.count}; use `modify resource` to change it"
            )
    elif mark := re.search(r"[\s:=*|;]", name := f"{wish.name}@{wish.server}"):
        raise ValueError(f"invalid license name '{name}': it must not contain '{mark[0]}'")
    elif wish.count == NO_VAL:
        raise ValueError(f"specify the total count of resource '{wish.name}' with count=N")
    else:
        record = replace(wish, description=wish.description or wish.name, type=ResourceType.LICENSE, allocated=0)
    is_absolute, given = record.flags & ResourceFlag.ABSOLUTE, record.percent_used or record.allocated % NO_VAL
    if given + len(clusters) * wish.allocated > (record.count if is_absolute else 100):
        raise ValueError(f"the amounts allowed to the clusters would exceed the total count of resource '{wish.name}'")
    record.clus_res_list = [wire.DbClusRes(name, min(wish.allocated, 100), wish.allocated) for name in clusters] or None
    asked.ask(Dbd.DBD_ADD_RES, wire.DbdResources([record]))
    share = f"{wish.allocated}{'' if is_absolute else '%'}"
    return [f"{wish.name}@{wish.server}", *(f" Cluster - {name}\t{share}" for name in clusters)]


def _read(verb: str, words: list[str], asked: Accounts) -> tuple[wire.DbResCond, wire.DbRes]:
    """Which are meant, and what they are to be."""
    cond, wish = wire.DbResCond(), wire.DbRes()
    known = before_set = _FILTERS | {"add": _VALUES, "list": _OF_LISTS}.get(verb, {})
    for word in words:
        key, _, typed = word.partition("=") if "=" in word else ("names", "", word)
        text = lowered(unquoted(typed))
        if word.lower() in ("set", "where"):
            if word.lower() == "set" and verb in ("delete", "list"):
                raise ValueError(f"`set` cannot be used with {verb}")
            known = _VALUES if (word.lower(), verb) == ("set", "modify") else before_set
        elif not parts(text) or (known is _VALUES and any(each.startswith(key.lower()) for each in _FILTERS)):
            raise ValueError(f"{key}= must come before `set`" if parts(text) else f"{key}= requires a value")
        elif known is _VALUES and key.lower() in _SIGNED_FLAGS:
            wish.flags = _value("flags", text, asked) | _SIGNED_FLAGS[key.lower()]
        elif (field := table.named(key, known, "option")).endswith("_list"):
            setattr(cond, field, [*(getattr(cond, field) or ()), *parts(text)])
        else:
            setattr(wish, field, _value(field, text, asked))
    if verb != "list" and not cond.name_list:
        raise ValueError(f"specify the resources to {verb}")
    if any("@" in (name or "") for name in cond.name_list or ()):
        raise ValueError("specify the server separately, as in name=matlab server=flex")
    return cond, wish


def _value(field: str, text: str, asked: Accounts) -> Any:
    if field in ("flags", "last_consumed") and asked.version < Version.V23_02:
        raise ValueError("Flags and LastConsumed require slurmdbd 23.02 or newer")
    match field:
        case "description" | "manager":
            return text
        case "type":
            return table.named(text, {"license": ResourceType.LICENSE}, "type")
        case "flags":
            return table.named(text, {"absolute": ResourceFlag.ABSOLUTE}, "flag")
    if (count := COUNT.read(text, asked)) == INFINITE:
        raise ValueError(f"'{text}' is not a valid count")
    return count


def _percent(record: wire.DbRes, allowed: int, in_22_05: int) -> int:
    share = in_22_05 or allowed % NO_VAL
    return 100 * share // max(record.count, 1) if record.flags & ResourceFlag.ABSOLUTE else share

"""`sacctmgr ... resource`: a license server's licenses and each cluster's share of them."""

import re
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from flurm.client.abbreviations import Keyword
from flurm.client.accounting import table
from flurm.client.accounting.connection import AccountingClient, split_commas, strip_quotes
from flurm.client.sacctmgr.fields import COUNT
from flurm.core.records.name_case import ascii_lower
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, NO_VAL16
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import ResourceFlag, ResourceType
from protocol.versions import Version

_FILTERS = {"names": "name_list", "clusters": "cluster_list", "server": "server_list"}
_LIST_FILTERS = {
    "ids": "id_list", "servertype": "manager_list", "format": "format_list", "descriptions": "description_list",
    "allowed": "allowed_list", "percentallowed": "allowed_list",
}  # fmt: skip
_SETTABLE_FIELDS = {
    "count": "count", "allowed": "allocated", "percentallowed": "allocated", "lastconsumed": "last_consumed",
    "description": "description", "servertype": "manager", "type": "type", "flags": "flags",
}  # fmt: skip
_COLUMNS = (
    table.Column("Name", 10, lambda item: item.name),
    table.Column("Server", 10, lambda item: item.server),
    table.Column("Type", 8, lambda item: "License" if item.type == ResourceType.LICENSE else "Not Set"),
    table.Column("Count", 6, lambda item: item.count),
    table.Column("% Allocated", 11, lambda item: _percent(item, item.allocated, item.percent_used)),
    table.Column("ServerType", 10, lambda item: item.manager),
    table.Column("Cluster", 10, lambda item: item.clus_res_rec.cluster),
    table.Column("% Allowed", 10, lambda e: _percent(e, e.clus_res_rec.allowed, e.clus_res_rec.percent_allowed)),
    table.Column("Descr", 20, lambda item: item.description),
    table.Column("ID", 6, lambda item: item.id),
    table.Column("LastConsumed", 12, lambda item: item.last_consumed % NO_VAL),
    table.Column("Flags", 20, lambda item: "Absolute" if item.flags & ResourceFlag.ABSOLUTE else None),
)
_SIGNED_FLAGS = {"flags+": ResourceFlag.ADD, "flags-": ResourceFlag.REMOVE}
_WITH_CLUSTERS, _WITH_DELETED = Keyword("withclusters", 5), Keyword("withdeleted", 5)
_DEFAULT_FORMAT = "name,server,type,count,allocated,servertype"


def is_resource_keyword(arg: str) -> bool:
    """Return whether `arg` abbreviates `resources`. `res` alone means reservations."""
    return len(arg) > 3 and "resources".startswith(arg.lower())


def show(args: list[str], client: AccountingClient, options: Mapping[str, str | None]) -> None:
    """Run `sacctmgr list resource`, with one row per cluster for `withclusters`. Raises ValueError."""
    rest = [arg for arg in args if not (_WITH_CLUSTERS.matches(arg) or _WITH_DELETED.matches(arg))]
    cond, _ = _parse_args("list", rest, client)
    cond.with_clusters = int(any(map(_WITH_CLUSTERS.matches, args)) or bool(cond.cluster_list))
    cond.with_deleted = int(any(map(_WITH_DELETED.matches, args)))
    cluster_columns = ",cluster,allowed" if cond.with_clusters else ""
    format_spec = ",".join(filter(None, cond.format_list or ())) or _DEFAULT_FORMAT + cluster_columns
    columns = table.select_columns(
        format_spec, _COLUMNS, allocated="%Allocated", allowed="%Allowed", description="Descr"
    )
    records = sorted(client.fetch_items(Dbd.DBD_GET_RES, cond), key=lambda item: item.id)
    rows = [
        replace(item, clus_res_rec=cluster_share)
        for item in records
        for cluster_share in item.clus_res_list or [wire.DbClusRes()]
    ]
    table.print_table(columns, rows, options)


def add(args: list[str], client: AccountingClient) -> list[str]:
    """Run `sacctmgr add resource`: add license resources, or add clusters to existing ones.

    Returns the lines to print. Raises ValueError.
    """
    cond, desired = _parse_args("add", args, client)
    server, *others = cond.server_list or ["slurmdb"]
    clusters = list(dict.fromkeys(filter(None, cond.cluster_list or ())))
    if others:
        raise ValueError("specify only one server")
    if bool(clusters) != (desired.allocated != NO_VAL):
        raise ValueError("cluster= and allowed= must be specified together")
    if missing := {*clusters} - {item.name for item in client.fetch_items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond())}:
        raise ValueError(f"unknown cluster '{min(missing)}'")
    records = (replace(desired, name=name, server=server) for name in dict.fromkeys(cond.name_list or ()))
    return [line for item in records for line in _add_one(item, clusters, client)]


def modify(args: list[str], client: AccountingClient) -> Any:
    """Run `sacctmgr modify resource` and return the accounting server's response.

    Raises ValueError or `PersistentRpcError`.
    """
    cond, desired = _parse_args("modify", args, client)
    if desired == wire.DbRes():
        raise ValueError("specify what to change with `set KEY=VALUE`")
    if desired.allocated != NO_VAL and not cond.cluster_list:
        raise ValueError("allowed= applies to a cluster; specify it with `where cluster=NAME`")
    cond.with_clusters, desired.percent_used = int(bool(cond.cluster_list)), min(desired.allocated, NO_VAL16)
    return client.call(Dbd.DBD_MODIFY_RES, wire.DbdModifyResources(cond, desired))


def delete(args: list[str], client: AccountingClient) -> Any:
    """Run `sacctmgr delete resource`: remove licenses from the named clusters, or entirely.

    Returns the accounting server's response. Raises ValueError or `PersistentRpcError`.
    """
    cond, _ = _parse_args("delete", args, client)
    cond.with_clusters = int(bool(cond.cluster_list))
    return client.call(Dbd.DBD_REMOVE_RES, cond)


def _add_one(desired: wire.DbRes, clusters: list[str], client: AccountingClient) -> list[str]:
    """Add one license resource, or new clusters' shares of it, and return the lines to print."""
    cond = wire.DbResCond(name_list=[desired.name], server_list=[desired.server])
    if existing := client.fetch_items(Dbd.DBD_GET_RES, cond):
        shared = client.fetch_items(Dbd.DBD_GET_RES, replace(cond, with_clusters=1))
        served = {cluster_share.cluster for item in shared for cluster_share in item.clus_res_list or ()}
        record, clusters = existing[0], [name for name in clusters if name not in served]
        if not clusters:
            return []
        if desired.count not in (NO_VAL, record.count):
            raise ValueError(
                f"resource '{desired.name}' already exists with count {record.count}; use `modify resource` "
                "to change it"
            )
    elif bad_char := re.search(r"[\s:=*|;]", name := f"{desired.name}@{desired.server}"):
        raise ValueError(f"invalid license name '{name}': it must not contain '{bad_char[0]}'")
    elif desired.count == NO_VAL:
        raise ValueError(f"specify the total count of resource '{desired.name}' with count=N")
    else:
        record = replace(
            desired, description=desired.description or desired.name, type=ResourceType.LICENSE, allocated=0
        )
    is_absolute, allocated = record.flags & ResourceFlag.ABSOLUTE, record.percent_used or record.allocated % NO_VAL
    if allocated + len(clusters) * desired.allocated > (record.count if is_absolute else 100):
        raise ValueError(
            f"the amounts allowed to the clusters would exceed the total count of resource '{desired.name}'"
        )
    record.clus_res_list = [
        wire.DbClusRes(name, min(desired.allocated, 100), desired.allocated) for name in clusters
    ] or None
    client.call(Dbd.DBD_ADD_RES, wire.DbdResources([record]))
    share = f"{desired.allocated}{'' if is_absolute else '%'}"
    return [f"{desired.name}@{desired.server}", *(f" Cluster - {name}\t{share}" for name in clusters)]


def _parse_args(verb: str, args: list[str], client: AccountingClient) -> tuple[wire.DbResCond, wire.DbRes]:
    """Parse the arguments of `sacctmgr VERB resource` into `(filter, values to set)`."""
    cond, desired = wire.DbResCond(), wire.DbRes()
    keywords = before_set = _FILTERS | {"add": _SETTABLE_FIELDS, "list": _LIST_FILTERS}.get(verb, {})
    for arg in args:
        key, _, raw = arg.partition("=") if "=" in arg else ("names", "", arg)
        text = ascii_lower(strip_quotes(raw))
        if arg.lower() in ("set", "where"):
            if arg.lower() == "set" and verb in ("delete", "list"):
                raise ValueError(f"`set` cannot be used with {verb}")
            keywords = _SETTABLE_FIELDS if (arg.lower(), verb) == ("set", "modify") else before_set
        elif not split_commas(text):
            raise ValueError(f"{key}= requires a value")
        elif keywords is _SETTABLE_FIELDS and any(item.startswith(key.lower()) for item in _FILTERS):
            raise ValueError(f"{key}= must come before `set`")
        elif keywords is _SETTABLE_FIELDS and key.lower() in _SIGNED_FLAGS:
            desired.flags = _parse_value("flags", text, client) | _SIGNED_FLAGS[key.lower()]
        elif (field := table.match_keyword(key, keywords, "option")).endswith("_list"):
            setattr(cond, field, [*(getattr(cond, field) or ()), *split_commas(text)])
        else:
            setattr(desired, field, _parse_value(field, text, client))
    _check_resource_names(verb, cond)
    return cond, desired


def _check_resource_names(verb: str, cond: wire.DbResCond) -> None:
    """Raise ValueError if a sacctmgr change names no license resource, or a name has `@server`."""
    if verb != "list" and not cond.name_list:
        raise ValueError(f"specify the resources to {verb}")
    if any("@" in (name or "") for name in cond.name_list or ()):
        raise ValueError("specify the server separately, as in name=matlab server=flex")


def _parse_value(field: str, text: str, client: AccountingClient) -> Any:
    """Parse the value of a license resource's `field` for sacctmgr. Raises ValueError."""
    if field in ("flags", "last_consumed") and client.version < Version.V23_02:
        raise ValueError("Flags and LastConsumed require slurmdbd 23.02 or newer")
    match field:
        case "description" | "manager":
            return text
        case "type":
            return table.match_keyword(text, {"license": ResourceType.LICENSE}, "type")
        case "flags":
            return table.match_keyword(text, {"absolute": ResourceFlag.ABSOLUTE}, "flag")
    if (count := COUNT.parse(text, client)) == INFINITE:
        raise ValueError(f"'{text}' is not a valid count")
    return count


def _percent(record: wire.DbRes, allowed: int, legacy_percent: int) -> int:
    """Return the `allowed` share of a license resource as a percentage of its count.

    `legacy_percent` is the field that 22.05 uses instead.
    """
    share = legacy_percent or allowed % NO_VAL
    return 100 * share // max(record.count, 1) if record.flags & ResourceFlag.ABSOLUTE else share

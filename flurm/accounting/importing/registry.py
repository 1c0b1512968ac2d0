"""Converts slurmdbd's users, accounts, associations and related tables into a registry, preserving ids."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from flurm.accounting.importing.source import SlurmdbdReader
from flurm.bridge.accounting import limits
from flurm.core.records import registry as r
from flurm.core.records.name_case import ascii_lower
from flurm.util.comma_lists import split_commas
from protocol.dbd_constants import AccountFlag, AssocFlag
from protocol.messages import DbAssocMembers, DbQos

_WIRE_FIELD_BY_COLUMN = {
    "shares": "shares_raw", "max_jobs_per_user": "max_jobs_pu", "max_submit_jobs_per_user": "max_submit_jobs_pu",
    "max_wall_duration_per_job": "max_wall_pj",
}  # fmt: skip
Defaults = dict[str, dict[str, str]]


def read_registry(
    source: SlurmdbdReader, uid_of: Callable[[str], int | None], *, preserve_case: bool = False
) -> r.Registry:
    """Read the clusters, accounts, users, associations, QOS and related rows from slurmdbd's tables.

    Names are lowercased, except that `preserve_case` keeps users' names as the user table spells them.
    """
    accounts: Defaults = defaultdict(dict)
    wckeys: Defaults = defaultdict(dict)
    rows, coordinated = list(_read_global_rows(source)), defaultdict(list)
    for row in list(source.rows("cluster")):
        if source.has_table(f"{row['name']}_assoc"):
            cluster_rows = list(_read_cluster_rows(source, row["name"], accounts, wckeys))
            registration = (
                row.get("id") or 0,
                row["control_host"],
                row["control_port"],
                row["rpc_version"],
                row["flags"],
            )
            last_id = max(cluster_row.id for cluster_row in cluster_rows)
            cluster = r.ClusterRecord(
                row["name"], *registration, row["classification"], last_id, deleted=bool(row["deleted"])
            )
            membership = {
                "federation": ascii_lower(row["federation"]),
                "fed_id": row["fed_id"],
                "fed_state": row["fed_state"],
            }
            rows += [*cluster_rows, cluster.with_(features=split_commas(row["features"]), **membership)]
    for row in source.rows("acct_coord"):
        if not row["deleted"]:
            coordinated[ascii_lower(row["user"])].append(ascii_lower(row["acct"]))
    spellings = {}
    for row in source.rows("user"):
        name, level = ascii_lower(row["name"]), min(max(row["admin_level"], 1), 3)
        user_fields = tuple(sorted(coordinated[name])), accounts[name], wckeys[name]
        spellings[name] = row["name"] if preserve_case else name
        rows.append(r.User(spellings[name], uid_of(row["name"]), level, *user_fields, deleted=bool(row["deleted"])))
    rows = [
        item.with_(user=spellings.get(item.user, item.user)) if isinstance(item, r.Association | r.WcKey) else item
        for item in rows
    ]
    owners = {row.user for row in rows if isinstance(row, r.Association | r.WcKey)} - {"", r.ROOT}
    return r.INITIAL_REGISTRY.with_rows([*(r.User(name, deleted=True) for name in owners), *rows])


def _read_limits(row: dict[str, Any], record_type: Any) -> r.Limits:
    """Extract association or QOS limits from a slurmdbd row."""
    values = {_WIRE_FIELD_BY_COLUMN.get(name, name): value for name, value in row.items()}
    return limits.apply_record(
        {}, record_type(**{name: values[name] for name in record_type.__struct_fields__ if name in values})
    )


def _note_users_are_coords(source: SlurmdbdReader, account: str, row: dict[str, Any], flag: int) -> None:
    """Record as skipped the UsersAreCoords flag of an account, or of its association on one cluster."""
    if (row.get("flags") or 0) & flag and not row["deleted"]:
        source.skipped[f"flag UsersAreCoords of account {account}"] = 1


def _read_global_rows(source: SlurmdbdReader) -> Iterator[r.Row]:
    """Yield the TRES, federations, accounts, QOS and shared resources."""
    for row in source.rows("tres"):
        if not row["deleted"]:
            yield r.Tres(f"{row['type']}/{row['name']}".rstrip("/"), row["id"])
    for row in source.rows("federation"):
        yield r.Federation(ascii_lower(row["name"]), row["flags"] or 0, deleted=bool(row["deleted"]))
    for row in source.rows("acct"):
        _note_users_are_coords(source, ascii_lower(row["name"]), row, AccountFlag.USER_COORD)
        yield r.Account(ascii_lower(row["name"]), row["description"], row["organization"], deleted=bool(row["deleted"]))
    for row in source.rows("qos"):
        preempts = tuple(map(int, split_commas(row["preempt"]))), row["preempt_mode"] or 0
        identity = ascii_lower(row["name"]), row["id"], row["description"] or "", row["flags"] or 0
        yield r.Qos(*identity, *preempts, _read_limits(row, DbQos), deleted=bool(row["deleted"]))
    shares = [row for row in source.rows("clus_res") if not row["deleted"]]
    for row in source.rows("res"):
        yield r.SharedResource(
            ascii_lower(f"{row['name']}@{row['server']}"), row["id"], row["description"] or "", row["manager"] or "",
            row["count"], row.get("last_consumed") or 0, row["flags"],
            {p["cluster"]: p.get("allowed") or p.get("percent_allowed", 0) for p in shares if p["res_id"] == row["id"]},
            row.get("mod_time") or 0, deleted=bool(row["deleted"]),
        )  # fmt: skip


def _read_cluster_rows(
    source: SlurmdbdReader, cluster: str, accounts: Defaults, wckeys: Defaults
) -> Iterator[r.Association | r.WcKey]:
    """Yield a cluster's associations and wckeys from slurmdbd's tables.

    Users' defaults are added to `accounts` and `wckeys`, by user and then by cluster.
    """
    for row in source.rows(f"{cluster}_assoc"):
        account, user, partition, parent = (
            ascii_lower(row[name]) for name in ("acct", "user", "partition", "parent_acct")
        )
        _note_users_are_coords(source, account, row, AssocFlag.USER_COORD)
        if row["is_def"] == 1 and not row["deleted"]:
            accounts[user][cluster] = account
        yield r.Association(
            cluster,
            account,
            user,
            partition,
            row["id_assoc"],
            "" if user else parent,
            split_commas(row["qos"]) + split_commas(row["delta_qos"]),
            _read_limits(row, DbAssocMembers),
            row.get("comment") or "",
            deleted=bool(row["deleted"]),
        )
    for row in source.rows(f"{cluster}_wckey"):
        user, name = ascii_lower(row["user"]), row["wckey_name"]
        if row["is_def"] == 1 and not row["deleted"]:
            wckeys[user][cluster] = name
        yield r.WcKey(cluster, user, name, row["id_wckey"], deleted=bool(row["deleted"]))

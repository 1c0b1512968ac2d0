"""slurmdbd's users, accounts, associations and so on as rows of a registry. All keep their ids."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from flurm.accounting.importing.source import Source
from flurm.accounting.registry import limits
from flurm.core.records import registry as r
from flurm.core.records.case import lowered
from protocol.dbd_constants import AccountFlag, AssocFlag
from protocol.messages import DbAssocMembers, DbQos

__all__ = ["registry_of"]

_ON_THE_WIRE = {
    "shares": "shares_raw", "max_jobs_per_user": "max_jobs_pu", "max_submit_jobs_per_user": "max_submit_jobs_pu",
    "max_wall_duration_per_job": "max_wall_pj",
}  # fmt: skip
Defaults = dict[str, dict[str, str]]


def registry_of(source: Source, uid_of: Callable[[str], int | None]) -> r.Registry:
    """Names are in lower case, also where slurmdbd was told to keep it."""
    accounts: Defaults = defaultdict(dict)
    wckeys: Defaults = defaultdict(dict)
    rows, coordinated = list(_of_all_clusters(source)), defaultdict(list)
    for each in list(source.rows("cluster")):
        if source.has(f"{each['name']}_assoc"):
            its = list(_of_cluster(source, each["name"], accounts, wckeys))
            where = each.get("id") or 0, each["control_host"], each["control_port"], each["rpc_version"], each["flags"]
            last_id = max(one.id for one in its)
            site = r.Site(each["name"], *where, each["classification"], last_id, deleted=bool(each["deleted"]))
            place = {
                "federation": lowered(each["federation"]),
                "fed_id": each["fed_id"],
                "fed_state": each["fed_state"],
            }
            rows += [*its, site.with_(features=_words(each["features"]), **place)]
    for each in source.rows("acct_coord"):
        if not each["deleted"]:
            coordinated[lowered(each["user"])].append(lowered(each["acct"]))
    for each in source.rows("user"):
        name, level = lowered(each["name"]), min(max(each["admin_level"], 1), 3)
        his = tuple(sorted(coordinated[name])), accounts[name], wckeys[name]
        rows.append(r.User(name, uid_of(each["name"]), level, *his, deleted=bool(each["deleted"])))
    owners = {each.user for each in rows if isinstance(each, r.Association | r.WcKey)} - {"", r.ROOT}
    return r.FIRST.with_rows([*(r.User(name, deleted=True) for name in owners), *rows])


def _limits(row: dict[str, Any], kind: Any) -> r.Limits:
    named = {_ON_THE_WIRE.get(name, name): value for name, value in row.items()}
    return limits.changed({}, kind(**{name: named[name] for name in kind.__struct_fields__ if name in named}))


def _words(text: str | None) -> tuple[str, ...]:
    return tuple(filter(None, (text or "").split(",")))


def _note_coordination(source: Source, account: str, row: dict[str, Any], flag: int) -> None:
    """An account may have the flag itself, or on some of its clusters."""
    if (row.get("flags") or 0) & flag and not row["deleted"]:
        source.left[f"flag UsersAreCoords of account {account}"] = 1


def _of_all_clusters(source: Source) -> Iterator[r.Row]:
    for each in source.rows("tres"):
        if not each["deleted"]:
            yield r.Tres(f"{each['type']}/{each['name']}".rstrip("/"), each["id"])
    for each in source.rows("federation"):
        yield r.Federation(lowered(each["name"]), each["flags"] or 0, deleted=bool(each["deleted"]))
    for each in source.rows("acct"):
        _note_coordination(source, lowered(each["name"]), each, AccountFlag.USER_COORD)
        yield r.Account(lowered(each["name"]), each["description"], each["organization"], deleted=bool(each["deleted"]))
    for each in source.rows("qos"):
        preempts = tuple(map(int, _words(each["preempt"]))), each["preempt_mode"] or 0
        named = lowered(each["name"]), each["id"], each["description"] or "", each["flags"] or 0
        yield r.Qos(*named, *preempts, _limits(each, DbQos), deleted=bool(each["deleted"]))
    parts = [each for each in source.rows("clus_res") if not each["deleted"]]
    for each in source.rows("res"):
        yield r.SharedResource(
            lowered(f"{each['name']}@{each['server']}"), each["id"], each["description"] or "", each["manager"] or "",
            each["count"], each.get("last_consumed") or 0, each["flags"],
            {p["cluster"]: p.get("allowed") or p.get("percent_allowed", 0) for p in parts if p["res_id"] == each["id"]},
            each.get("mod_time") or 0, deleted=bool(each["deleted"]),
        )  # fmt: skip


def _of_cluster(
    source: Source, cluster: str, accounts: Defaults, wckeys: Defaults
) -> Iterator[r.Association | r.WcKey]:
    for each in source.rows(f"{cluster}_assoc"):
        account, user, partition, parent = (
            lowered(each[name]) for name in ("acct", "user", "partition", "parent_acct")
        )
        _note_coordination(source, account, each, AssocFlag.USER_COORD)
        if each["is_def"] == 1 and not each["deleted"]:
            accounts[user][cluster] = account
        yield r.Association(
            cluster, account, user, partition, each["id_assoc"], "" if user else parent,
            _words(each["qos"]) + _words(each["delta_qos"]), _limits(each, DbAssocMembers), each.get("comment") or "",
            deleted=bool(each["deleted"]),
        )  # fmt: skip
    for each in source.rows(f"{cluster}_wckey"):
        user, name = lowered(each["user"]), each["wckey_name"]
        if each["is_def"] == 1 and not each["deleted"]:
            wckeys[user][cluster] = name
        yield r.WcKey(cluster, user, name, each["id_wckey"], deleted=bool(each["deleted"]))

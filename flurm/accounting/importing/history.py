"""slurmdbd's jobs, steps, events and usage as rows of FLURM's tables. Usage is copied, not added up again, so that it
stays the same to the second, also where its jobs have been purged."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting import tres
from flurm.accounting.history import schema as t
from flurm.accounting.history.rollup import ASSOCIATION, CLUSTER, WCKEY
from flurm.accounting.history.rows import Row
from flurm.accounting.importing.source import Source
from flurm.core.records.registry import CPU, Registry
from protocol.constants import INFINITE, NO_VAL

__all__ = ["fitted", "tables_of"]

_OURS = {
    "job_db_inx": "db_index", "id_job": "jobid", "job_name": "jobname", "id_assoc": "associd", "id_qos": "qosid",
    "id_array_job": "array_job_id", "id_array_task": "array_task_id", "id_resv": "resvid", "id_user": "uid",
    "id_group": "gid", "cpus_req": "req_cpus", "mem_req": "req_mem", "nodes_alloc": "alloc_nodes", "nodelist": "nodes",
    "exit_code": "exitcode", "kill_requid": "requid", "tres_alloc": "tres_alloc_str", "tres_req": "tres_req_str",
    "time_submit": "submit", "time_eligible": "eligible", "time_start": "start", "time_end": "end",
    "time_suspended": "suspended", "step_het_comp": "component", "step_name": "stepname", "task_cnt": "ntasks",
    "req_cpufreq": "req_cpufreq_max", "tres": "tres_str", "id_tres": "tres", "resv_name": "name", "assoclist": "assocs",
    "timestamp": "time", "actor": "actor_name", "info": "set_info",
}  # fmt: skip
"""Columns that have another name here."""
_TEXTS = {"script": "batch_script", "env": "env_vars"}


def fitted(table: sa.Table, rows: Iterable[Row], cluster: str) -> Iterator[Row]:
    """With all of a table's columns, and no others."""
    usual: Row = {str(c.name): int(d) if (d := getattr(c.server_default, "arg", None)) else None for c in table.c}
    usual |= {"cluster": cluster} if "cluster" in usual else {}
    for row in rows:
        ours = dict(usual)
        for name, value in row.items():
            if (name := _OURS.get(name, name)) in usual and value is not None and (value or name != "end"):
                ours[name] = t.signed(value) if isinstance(value, int) else value
        yield ours


def tables_of(source: Source, registry: Registry) -> Iterator[tuple[sa.Table, Iterable[Row], str]]:
    """Rows for each table, still under slurmdbd's names, and their cluster."""
    changes = (
        {**row, "serial": 0, "where_query": row["name"], "clusters": row["cluster"]} for row in source.rows("txn")
    )
    yield t.transactions, changes, ""
    for name in sorted(registry.sites):
        yield t.jobs, map(_job, _jobs(source, name)), name
        yield t.steps, map(_step, _with_their_jobs(source, name, "step")), name
        yield t.suspensions, _with_their_jobs(source, name, "suspend"), name
        yield t.events, source.rows(f"{name}_event"), name
        yield t.reservations, ({**row, "id": row["id_resv"]} for row in source.rows(f"{name}_resv")), name
        yield t.texts, _texts(source, name), name
        for period, word in enumerate(("hour", "day", "month")):
            yield t.usage, ({**row, "period": period} for row in _usage(source, registry, name, word)), name
        yield t.progress, [_progress(source, name)], name


def _jobs(source: Source, cluster: str) -> Iterator[Row]:
    jobs = source.table(f"{cluster}_job")
    query = jobs.select()
    for kind in _TEXTS:
        texts = source.table(f"{cluster}_job_{kind}")
        query = query.add_columns(texts.c[f"{kind}_hash"]).outerjoin(
            texts, texts.c.hash_inx == jobs.c[f"{kind}_hash_inx"]
        )
    return source.rows(query)


def _job(row: Row) -> Row:
    return row | {
        "end_state": row["state"],
        "nodelist": row["nodelist"] if row["time_start"] else None,
        "time_eligible": row["time_eligible"] if row["time_eligible"] < NO_VAL else 0,
        "alloc_cpus": tres.amounts(row["tres_alloc"]).get(CPU, 0),
        "kill_requid": row["kill_requid"] and row["kill_requid"] & INFINITE,
    }


def _with_their_jobs(source: Source, cluster: str, name: str) -> Iterator[Row]:
    own, jobs = source.table(f"{cluster}_{name}"), source.table(f"{cluster}_job")
    query = sa.select(own, jobs.c.id_job, jobs.c.time_submit).outerjoin(jobs, jobs.c.job_db_inx == own.c.job_db_inx)
    for row in source.rows(query):
        source.left[f"rows of {own.name} whose job no longer exists"] += row["id_job"] is None
        if row["id_job"] is not None:
            yield row


def _step(row: Row) -> Row:
    measured = (name for name in row if name.startswith("tres_usage_") or name in ("act_cpufreq", "consumed_energy"))
    stats = {name.removeprefix("tres_usage_"): row[name] for name in measured if row[name]}
    return row | {
        "step": row["id_step"] & INFINITE,
        "exit_code": row["exit_code"] & INFINITE,
        "kill_requid": row["kill_requid"] and row["kill_requid"] & INFINITE,
        "nnodes": row["nodes_alloc"],
        "user_us": row["user_sec"] * 1_000_000 + row["user_usec"],
        "system_us": row["sys_sec"] * 1_000_000 + row["sys_usec"],
        "stats": msgspec.json.encode(stats | {"act_cpufreq": float(row["act_cpufreq"])}).decode(),
    }


def _texts(source: Source, cluster: str) -> Iterator[Row]:
    for kind, column in _TEXTS.items():
        for row in source.rows(f"{cluster}_job_{kind}"):
            yield {"digest": row[f"{kind}_hash"], "content": row[column] and row[column].encode()}


def _usage(source: Source, registry: Registry, cluster: str, period: str) -> Iterator[Row]:
    yield from (row | {"whose": CLUSTER, "id": 0, "part": ""} for row in source.rows(f"{cluster}_usage_{period}"))
    keys = {each.id: each for each in registry.wckeys.values() if each.cluster == cluster}
    for row in source.rows(f"{cluster}_wckey_usage_{period}"):
        if (key := keys.get(row["id"])) and (uid := registry.users[key.user].uid) is not None:
            yield row | {"whose": WCKEY, "id": uid, "part": key.name}
        elif row["id"]:
            source.left["rows of wckey usage for users that are unknown on this host"] += 1
    whole, told = source.table(f"{cluster}_assoc_usage_{period}"), sa.select(sa.literal(0))
    if source.has(name := f"{cluster}_qos_usage_{period}"):  # from 24.11 on; what is older is of no QOS
        by_qos = source.table(name)
        yield from (
            row | {"whose": ASSOCIATION, "part": str(row["id_alt"])} for row in source.rows(name) if row["id_alt"]
        )
        same = (by_qos.c[each] == whole.c[each] for each in ("id", "id_tres", "time_start"))
        told = sa.select(sa.func.sum(by_qos.c.alloc_secs)).where(*same, by_qos.c.id_alt != 0)
    for row in source.rows(sa.select(whole, told.scalar_subquery().label("told"))):
        if rest := row["alloc_secs"] - int(row["told"] or 0):
            yield row | {"whose": ASSOCIATION, "part": "0", "alloc_secs": rest}


def _progress(source: Source, cluster: str) -> dict[str, Any]:
    done_s = max((row["hourly_rollup"] for row in source.rows(f"{cluster}_last_ran")), default=0)
    first_s = min((row["time_start"] for row in source.rows(f"{cluster}_event")), default=t.NEVER)
    return {"rolled_until": done_s or first_s, "sealed_until": done_s}

"""Converts slurmdbd's jobs, steps, events and usage into rows of FLURM's history tables.

Usage is copied, not recomputed, so it stays exact even where its jobs have been purged.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import schema as t
from flurm.accounting.history.rollup import ASSOCIATION, CLUSTER, WCKEY
from flurm.accounting.history.rows import Row
from flurm.accounting.importing.source import SlurmdbdReader
from flurm.core.records.registry import CPU, Registry
from flurm.slurm import tres
from protocol.constants import INFINITE, NO_VAL

_RENAMED_COLUMNS = {
    "job_db_inx": "db_index", "id_job": "jobid", "job_name": "jobname", "id_assoc": "associd", "id_qos": "qosid",
    "id_array_job": "array_job_id", "id_array_task": "array_task_id", "id_resv": "resvid", "id_user": "uid",
    "id_group": "gid", "cpus_req": "req_cpus", "mem_req": "req_mem", "nodes_alloc": "alloc_nodes", "nodelist": "nodes",
    "exit_code": "exitcode", "kill_requid": "requid", "tres_alloc": "tres_alloc_str", "tres_req": "tres_req_str",
    "time_submit": "submit", "time_eligible": "eligible", "time_start": "start", "time_end": "end",
    "time_suspended": "suspended", "step_het_comp": "component", "step_name": "stepname", "task_cnt": "ntasks",
    "req_cpufreq": "req_cpufreq_max", "tres": "tres_str", "id_tres": "tres", "resv_name": "name", "assoclist": "assocs",
    "timestamp": "time", "actor": "actor_name", "info": "set_info",
}  # fmt: skip
"""FLURM's column names by slurmdbd's, where they differ."""
_TEXT_COLUMNS = {"script": "batch_script", "env": "env_vars"}


def convert_rows(table: sa.Table, rows: Iterable[Row], cluster: str) -> Iterator[Row]:
    """Yield slurmdbd rows with exactly the columns of a FLURM table, renamed and filled with defaults."""
    defaults: Row = {str(c.name): int(d) if (d := getattr(c.server_default, "arg", None)) else None for c in table.c}
    defaults |= {"cluster": cluster} if "cluster" in defaults else {}
    for row in rows:
        converted = dict(defaults)
        for name, value in row.items():
            if (
                (name := _RENAMED_COLUMNS.get(name, name)) in defaults
                and value is not None
                and (value or name != "end")
            ):
                converted[name] = t.to_signed(value) if isinstance(value, int) else value
        yield converted


def read_tables(source: SlurmdbdReader, registry: Registry) -> Iterator[tuple[sa.Table, Iterable[Row], str]]:
    """Yield `(FLURM table, rows, cluster)` for all of slurmdbd's job, event and usage history.

    The rows still have slurmdbd's column names.
    """
    transactions = (
        {**row, "serial": 0, "where_query": row["name"], "clusters": row["cluster"]} for row in source.rows("txn")
    )
    yield t.transactions, transactions, ""
    for name in sorted(registry.sites):
        yield t.jobs, map(_convert_job, _read_jobs(source, name)), name
        yield t.steps, map(_convert_step, _read_with_job_keys(source, name, "step")), name
        yield t.suspensions, _read_with_job_keys(source, name, "suspend"), name
        yield t.events, source.rows(f"{name}_event"), name
        yield t.reservations, ({**row, "id": row["id_resv"]} for row in source.rows(f"{name}_resv")), name
        yield t.texts, _read_job_texts(source, name), name
        for period, period_name in enumerate(("hour", "day", "month")):
            yield t.usage, ({**row, "period": period} for row in _read_usage(source, registry, name, period_name)), name
        yield t.progress, [_read_rollup_progress(source, name)], name


def _read_jobs(source: SlurmdbdReader, cluster: str) -> Iterator[Row]:
    """Read a cluster's job rows joined with their script and environment hashes."""
    jobs = source.table(f"{cluster}_job")
    query = jobs.select()
    for kind in _TEXT_COLUMNS:
        texts = source.table(f"{cluster}_job_{kind}")
        query = query.add_columns(texts.c[f"{kind}_hash"]).outerjoin(
            texts, texts.c.hash_inx == jobs.c[f"{kind}_hash_inx"]
        )
    return source.rows(query)


def _convert_job(row: Row) -> Row:
    """Normalize a row of slurmdbd's job table and add the end state and CPU count that FLURM stores."""
    return row | {
        "end_state": row["state"],
        "nodelist": row["nodelist"] if row["time_start"] else None,
        "time_eligible": row["time_eligible"] if row["time_eligible"] < NO_VAL else 0,
        "alloc_cpus": tres.parse_amounts(row["tres_alloc"]).get(CPU, 0),
        "kill_requid": row["kill_requid"] and row["kill_requid"] & INFINITE,
    }


def _read_with_job_keys(source: SlurmdbdReader, cluster: str, name: str) -> Iterator[Row]:
    """Yield the rows of slurmdbd's `<cluster>_<name>_table` with their job's id and submit time.

    Rows whose job no longer exists are counted as skipped.
    """
    table, jobs = source.table(f"{cluster}_{name}"), source.table(f"{cluster}_job")
    query = sa.select(table, jobs.c.id_job, jobs.c.time_submit).outerjoin(jobs, jobs.c.job_db_inx == table.c.job_db_inx)
    for row in source.rows(query):
        source.skipped[f"rows of {table.name} whose job no longer exists"] += row["id_job"] is None
        if row["id_job"] is not None:
            yield row


def _convert_step(row: Row) -> Row:
    """Adapt a row of slurmdbd's step table: unsigned numbers, CPU microseconds and JSON statistics."""
    stat_names = (name for name in row if name.startswith("tres_usage_") or name in ("act_cpufreq", "consumed_energy"))
    stats = {name.removeprefix("tres_usage_"): row[name] for name in stat_names if row[name]}
    return row | {
        "step": row["id_step"] & INFINITE,
        "exit_code": row["exit_code"] & INFINITE,
        "kill_requid": row["kill_requid"] and row["kill_requid"] & INFINITE,
        "nnodes": row["nodes_alloc"],
        "user_us": row["user_sec"] * 1_000_000 + row["user_usec"],
        "system_us": row["sys_sec"] * 1_000_000 + row["sys_usec"],
        "stats": msgspec.json.encode(stats | {"act_cpufreq": float(row["act_cpufreq"])}).decode(),
    }


def _read_job_texts(source: SlurmdbdReader, cluster: str) -> Iterator[Row]:
    """Yield a cluster's stored batch scripts and environments."""
    for kind, column in _TEXT_COLUMNS.items():
        for row in source.rows(f"{cluster}_job_{kind}"):
            yield {"digest": row[f"{kind}_hash"], "content": row[column] and row[column].encode()}


def _read_usage(source: SlurmdbdReader, registry: Registry, cluster: str, period: str) -> Iterator[Row]:
    """Yield a cluster's own, wckey and association usage rows for one period type."""
    yield from (row | {"whose": CLUSTER, "id": 0, "part": ""} for row in source.rows(f"{cluster}_usage_{period}"))
    keys = {item.id: item for item in registry.wckeys.values() if item.cluster == cluster}
    for row in source.rows(f"{cluster}_wckey_usage_{period}"):
        if (key := keys.get(row["id"])) and (uid := registry.users[key.user].uid) is not None:
            yield row | {"whose": WCKEY, "id": uid, "part": key.name}
        elif row["id"]:
            source.skipped["rows of wckey usage for users that are unknown on this host"] += 1
    assoc_usage, qos_seconds = source.table(f"{cluster}_assoc_usage_{period}"), sa.select(sa.literal(0))
    if source.has_table(name := f"{cluster}_qos_usage_{period}"):  # from 24.11 on; older usage has no QOS
        by_qos = source.table(name)
        yield from (
            row | {"whose": ASSOCIATION, "part": str(row["id_alt"])} for row in source.rows(name) if row["id_alt"]
        )
        same = (by_qos.c[item] == assoc_usage.c[item] for item in ("id", "id_tres", "time_start"))
        qos_seconds = sa.select(sa.func.sum(by_qos.c.alloc_secs)).where(*same, by_qos.c.id_alt != 0)
    for row in source.rows(sa.select(assoc_usage, qos_seconds.scalar_subquery().label("told"))):
        if rest := row["alloc_secs"] - int(row["told"] or 0):
            yield row | {"whose": ASSOCIATION, "part": "0", "alloc_secs": rest}


def _read_rollup_progress(source: SlurmdbdReader, cluster: str) -> dict[str, Any]:
    """Return the `rolled_until` and `sealed_until` times that resume rollups where slurmdbd stopped.

    Usage before `sealed_until` is never recomputed.
    """
    done_s = max((row["hourly_rollup"] for row in source.rows(f"{cluster}_last_ran")), default=0)
    first_s = min((row["time_start"] for row in source.rows(f"{cluster}_event")), default=t.NEVER)
    return {"rolled_until": done_s or first_s, "sealed_until": done_s}

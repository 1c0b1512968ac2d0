"""The history tables. Columns are named after Slurm's wire fields, and times are Unix seconds.

Primary keys come from the events and are never auto-incremented, so every controller's store has the same rows.
`position` is an upper bound on the log index that last wrote a row. A controller that has missed entries uses it to
fetch the affected rows.

Any change here needs a revision in `migrations/versions`, except a new index of `jobs`. `Database` creates that, and
the previous release can still use the database then.
"""

from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from protocol.constants import INFINITE, NO_VAL

REVISION = "1"
NEVER = 1 << 40
"""The end time of unfinished records. With 0, as on the wire, an index scan for recent end times would miss them."""
METADATA = sa.MetaData()
NAME = sa.String(255)
TEXT = sa.Text().with_variant(mysql.LONGTEXT(), "mysql")


def _integer_columns(names: str = "", **defaults: int) -> list[sa.Column[int]]:
    """Define integer columns: the space-separated `names` default to 0, and the others as given."""
    default_by_name = dict.fromkeys(names.split(), 0) | defaults
    return [
        sa.Column(name, sa.BigInteger, nullable=False, server_default=str(default))
        for name, default in default_by_name.items()
    ]


def _text_columns(names: str) -> list[sa.Column[str]]:
    """Define a nullable text column for each of the space-separated `names`."""
    return [sa.Column(name, TEXT) for name in names.split()]


def _table(name: str, key: str, *rest: Any) -> sa.Table:
    """Define the accounting table `flurm_<name>`, adding a `position` column for the Raft log index.

    `key` lists the primary key columns. A name ending in `$` is a string, and the others are integers.
    """
    kinds: dict[str, Any] = {
        column.rstrip("$"): NAME if column.endswith("$") else sa.BigInteger for column in key.split()
    }
    keys = [sa.Column(column, kind, primary_key=True, autoincrement=False) for column, kind in kinds.items()]
    columns = *keys, *rest, *_integer_columns("position")
    return sa.Table(f"flurm_{name}", METADATA, *columns, mysql_charset="utf8mb4", mysql_collate="utf8mb4_bin")


jobs = _table(
    "jobs",
    "jobid submit cluster$",
    *_integer_columns(
        "eligible start state end_state state_reason_prev exitcode derived_ec suspended flags", end=NEVER
    ),
    *_integer_columns(
        "associd qosid resvid priority timelimit db_index restart_cnt", uid=NO_VAL, gid=NO_VAL, requid=INFINITE
    ),
    *_integer_columns("req_cpus req_mem alloc_cpus alloc_nodes segment_size sluid het_job_id", het_job_offset=NO_VAL),
    *_integer_columns("array_job_id array_max_tasks array_task_pending", array_task_id=NO_VAL),
    *_text_columns(
        "jobname account partition wckey nodes tres_req_str tres_alloc_str array_task_str constraints licenses"
    ),
    *_text_columns(
        "qos_req resv_req container mcs_label work_dir submit_line std_in std_out std_err env_hash script_hash"
    ),
    *_text_columns("derived_es admin_comment system_comment extra failed_node exclusive oversubscribe"),
    sa.Index("flurm_jobs_by_time", "end", "eligible"),
    sa.Index("flurm_jobs_by_user", "uid", "end", "eligible"),
    sa.Index("flurm_jobs_by_user_and_id", "uid", "array_job_id", "jobid", "end", "end_state"),
    sa.Index("flurm_jobs_by_user_and_state", "uid", "end_state", "end"),
    sa.Index("flurm_jobs_by_name", "jobname", mysql_length=64, postgresql_using="hash"),  # A name may be long.
    sa.Index("flurm_jobs_by_array", "array_job_id"),
    sa.Index("flurm_jobs_by_het_job", "het_job_id"),
)
"""One row per submission, requeue or resize. `state` is the state before the end, and `derived_es` is the comment."""
steps = _table(
    "steps",
    "jobid submit cluster$ step component",
    *_integer_columns(
        "start exitcode nnodes ntasks task_dist timelimit user_us system_us", state=1, end=NEVER, requid=INFINITE
    ),
    *_integer_columns(req_cpufreq_min=NO_VAL, req_cpufreq_max=NO_VAL, req_cpufreq_gov=NO_VAL),
    *_text_columns("stepname nodes tres_alloc_str container submit_line cwd std_in std_out std_err stats"),
    sa.Index("flurm_steps_by_time", "end"),
)
"""`stats` holds the fields of DbStepStats as JSON, without their `tres_usage_` prefix."""
suspensions = _table("suspensions", "jobid submit cluster$ start", *_integer_columns(end=NEVER))
texts = _table(
    "texts",
    "digest$ cluster$",
    sa.Column("content", sa.LargeBinary().with_variant(mysql.LONGBLOB(), "mysql")),
    *_integer_columns("time"),
)
events = _table(
    "events",
    "cluster$ node_name$ start",
    *_integer_columns("state", end=NEVER, reason_uid=NO_VAL),
    *_text_columns("reason tres_str cluster_nodes"),
)
"""Periods in which a node was down or, without a node name, in which the cluster had the given TRES."""
reservations = _table(
    "reservations",
    "cluster$ id start",
    *_integer_columns("end flags"),
    *_text_columns("name assocs nodes node_inx tres_str comment"),
)
transactions = _table(
    "transactions",
    "time id serial",
    *_integer_columns("action"),
    *_text_columns("actor_name where_query set_info accts users clusters"),
)
audit = _table(
    "deeds", "time entry cluster$", *_integer_columns("uid"), *_text_columns("origin action target details outcome")
)
usage = _table(
    "usage",
    "cluster$ period whose start id part$ tres",
    *_integer_columns("count alloc_secs down_secs pdown_secs idle_secs plan_secs over_secs"),
)
"""See `rollup`."""
progress = _table("progress", "cluster$", *_integer_columns("time sealed_until", rolled_until=NEVER))
"""How far each cluster's log has been applied and its usage rolled up.

Usage before `sealed_until` is never recomputed, because jobs may be missing there. The row with an empty name holds the
registry version in `position`.
"""
registry = _table("registry", "kind$ digest$", *_text_columns("record"))
"""flurmdbd's registry rows as JSON, keyed by a digest of the row's key."""
HISTORY_TABLES = (jobs, steps, suspensions, texts, events, reservations, transactions, audit, usage)
UINT64_MASK = (1 << 64) - 1


def to_signed(number: int) -> int:
    """Convert an unsigned 64-bit value to a signed one that any database can store. `& UINT64_MASK` reverses it."""
    return number - (1 << 64) if number >= 1 << 63 else number

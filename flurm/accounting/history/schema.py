"""The tables. Columns have the names of the fields in which they travel; times are seconds since 1970.

Keys are made of what reports say, never counted up, so that every controller's store has the same rows. `position` is
the entry of the log by which a row was last written, at the latest: whoever has missed some asks for those.
A change here needs a revision in `migrations/versions`.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from protocol.constants import INFINITE, NO_VAL

REVISION = "1"
NEVER = 1 << 40
"""The end of what goes on: with 0, as on the wire, no index would find it among what has ended lately."""
METADATA = sa.MetaData()
NAME = sa.String(255)
TEXT = sa.Text().with_variant(mysql.LONGTEXT(), "mysql")


def _numbers(names: str = "", **defaults: int) -> list[sa.Column[int]]:
    every = dict.fromkeys(names.split(), 0) | defaults
    return [sa.Column(name, sa.BigInteger, nullable=False, server_default=str(usual)) for name, usual in every.items()]


def _texts(names: str) -> list[sa.Column[str]]:
    return [sa.Column(name, TEXT) for name in names.split()]


def _table(name: str, key: str, *rest: Any) -> sa.Table:
    """In `key` a name that ends in $ is a text."""
    kinds: dict[str, Any] = {each.rstrip("$"): NAME if each.endswith("$") else sa.BigInteger for each in key.split()}
    keys = [sa.Column(each, kind, primary_key=True, autoincrement=False) for each, kind in kinds.items()]
    own = *keys, *rest, *_numbers("position")
    return sa.Table(f"flurm_{name}", METADATA, *own, mysql_charset="utf8mb4", mysql_collate="utf8mb4_bin")


jobs = _table(
    "jobs",
    "jobid submit cluster$",
    *_numbers("eligible start state end_state state_reason_prev exitcode derived_ec suspended flags", end=NEVER),
    *_numbers("associd qosid resvid priority timelimit db_index restart_cnt", uid=NO_VAL, gid=NO_VAL, requid=INFINITE),
    *_numbers("req_cpus req_mem alloc_cpus alloc_nodes segment_size sluid het_job_id", het_job_offset=NO_VAL),
    *_numbers("array_job_id array_max_tasks array_task_pending", array_task_id=NO_VAL),
    *_texts("jobname account partition wckey nodes tres_req_str tres_alloc_str array_task_str constraints licenses"),
    *_texts("qos_req resv_req container mcs_label work_dir submit_line std_in std_out std_err env_hash script_hash"),
    *_texts("derived_es admin_comment system_comment extra failed_node exclusive oversubscribe"),
    sa.Index("flurm_jobs_by_time", "end", "eligible"),
    sa.Index("flurm_jobs_by_user", "uid", "end", "eligible"),
    sa.Index("flurm_jobs_by_array", "array_job_id"),
    sa.Index("flurm_jobs_by_het_job", "het_job_id"),
)
"""A row for each time that a job was queued or resized. `state` is that before its end, `derived_es` its comment."""
steps = _table(
    "steps",
    "jobid submit cluster$ step component",
    *_numbers(
        "start exitcode nnodes ntasks task_dist timelimit user_us system_us", state=1, end=NEVER, requid=INFINITE
    ),
    *_numbers(req_cpufreq_min=NO_VAL, req_cpufreq_max=NO_VAL, req_cpufreq_gov=NO_VAL),
    *_texts("stepname nodes tres_alloc_str container submit_line cwd std_in std_out std_err stats"),
    sa.Index("flurm_steps_by_time", "end"),
)
"""`stats` is JSON: the fields of DbStepStats, without `tres_usage_` before them."""
suspensions = _table("suspensions", "jobid submit cluster$ start", *_numbers(end=NEVER))
texts = _table(
    "texts",
    "digest$ cluster$",
    sa.Column("content", sa.LargeBinary().with_variant(mysql.LONGBLOB(), "mysql")),
    *_numbers("time"),
)
events = _table(
    "events",
    "cluster$ node_name$ start",
    *_numbers("state", end=NEVER, reason_uid=NO_VAL),
    *_texts("reason tres_str cluster_nodes"),
)
"""Times in which a node was away; without a node, in which the cluster had these resources."""
reservations = _table(
    "reservations", "cluster$ id start", *_numbers("end flags"), *_texts("name assocs nodes node_inx tres_str comment")
)
transactions = _table(
    "transactions",
    "time id serial",
    *_numbers("action"),
    *_texts("actor_name where_query set_info accts users clusters"),
)
deeds = _table("deeds", "time entry cluster$", *_numbers("uid"), *_texts("origin action target details outcome"))
usage = _table(
    "usage",
    "cluster$ period whose start id part$ tres",
    *_numbers("count alloc_secs down_secs pdown_secs idle_secs plan_secs over_secs"),
)
"""See `rollup`."""
progress = _table("progress", "cluster$", *_numbers("time sealed_until", rolled_until=NEVER))
"""How far a cluster's log has been taken, and its usage added up. Before `sealed_until` that is never done again, as
jobs may be missing there. The row without a name has the registry's version as its position."""
registry = _table("registry", "kind$ digest$", *_texts("record"))
"""Of flurmdbd: JSON, under a digest of the row's key."""
HISTORY = (jobs, steps, suspensions, texts, events, reservations, transactions, deeds, usage)
UNSIGNED = (1 << 64) - 1


def signed(number: int) -> int:
    """64 bits as every database can hold them; `& UNSIGNED` brings them back."""
    return number - (1 << 64) if number >= 1 << 63 else number

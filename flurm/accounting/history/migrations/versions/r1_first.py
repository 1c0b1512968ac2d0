"""The initial schema. MariaDB cannot roll back a partial migration, so each table is created only if missing."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "1"
down_revision = None

# Column suffixes: * for a primary key (listed first), $ for text, % for bytes, =N for a nonzero integer default.
TABLES = {
    "flurm_jobs": """
        jobid* submit* cluster$* eligible start state end_state state_reason_prev exitcode derived_ec suspended flags
        end=1099511627776 associd qosid resvid priority timelimit db_index restart_cnt uid=4294967294 gid=4294967294
        requid=4294967295 req_cpus req_mem alloc_cpus alloc_nodes segment_size sluid het_job_id
        het_job_offset=4294967294 array_job_id array_max_tasks array_task_pending array_task_id=4294967294 jobname$
        account$ partition$ wckey$ nodes$ tres_req_str$ tres_alloc_str$ array_task_str$ constraints$ licenses$
        qos_req$ resv_req$ container$ mcs_label$ work_dir$ submit_line$ std_in$ std_out$ std_err$ env_hash$
        script_hash$ derived_es$ admin_comment$ system_comment$ extra$ failed_node$ exclusive$ oversubscribe$ position
    """,
    "flurm_steps": """
        jobid* submit* cluster$* step* component* start exitcode nnodes ntasks task_dist timelimit user_us system_us
        state=1 end=1099511627776 requid=4294967295 req_cpufreq_min=4294967294 req_cpufreq_max=4294967294
        req_cpufreq_gov=4294967294 stepname$ nodes$ tres_alloc_str$ container$ submit_line$ cwd$ std_in$ std_out$
        std_err$ stats$ position
    """,
    "flurm_suspensions": """
        jobid* submit* cluster$* start* end=1099511627776 position
    """,
    "flurm_texts": """
        digest$* cluster$* content% time position
    """,
    "flurm_events": """
        cluster$* node_name$* start* state end=1099511627776 reason_uid=4294967294 reason$ tres_str$ cluster_nodes$
        position
    """,
    "flurm_reservations": """
        cluster$* id* start* end flags name$ assocs$ nodes$ node_inx$ tres_str$ comment$ position
    """,
    "flurm_transactions": """
        time* id* serial* action actor_name$ where_query$ set_info$ accts$ users$ clusters$ position
    """,
    "flurm_deeds": """
        time* entry* cluster$* uid origin$ action$ target$ details$ outcome$ position
    """,
    "flurm_usage": """
        cluster$* period* whose* start* id* part$* tres* count alloc_secs down_secs pdown_secs idle_secs plan_secs
        over_secs position
    """,
    "flurm_progress": """
        cluster$* time sealed_until rolled_until=1099511627776 position
    """,
    "flurm_registry": """
        kind$* digest$* record$ position
    """,
}
INDEXES = {
    "flurm_jobs_by_array": ("flurm_jobs", ["array_job_id"]),
    "flurm_jobs_by_het_job": ("flurm_jobs", ["het_job_id"]),
    "flurm_jobs_by_time": ("flurm_jobs", ["end", "eligible"]),
    "flurm_jobs_by_user": ("flurm_jobs", ["uid", "end", "eligible"]),
    "flurm_steps_by_time": ("flurm_steps", ["end"]),
}


def upgrade() -> None:
    """Create the accounting database's initial tables and indexes."""
    for name, specs in TABLES.items():
        columns = map(_column, specs.split())
        op.create_table(name, *columns, if_not_exists=True, mysql_charset="utf8mb4", mysql_collate="utf8mb4_bin")
    for name, (table, names) in INDEXES.items():
        op.create_index(name, table, names, if_not_exists=True)


def _column(spec: str) -> sa.Column[object]:
    """Build an SQL column from a name with optional suffixes; without any, it is an integer.

    `*` marks a primary key, `$` text, `%` bytes, and `=N` a nonzero integer default.
    """
    name, _, default = spec.rstrip("$%*").partition("=")
    if "*" in spec:
        return sa.Column(
            name, sa.String(255) if "$" in spec else sa.BigInteger(), primary_key=True, autoincrement=False
        )
    if "$" in spec:
        return sa.Column(name, sa.Text().with_variant(mysql.LONGTEXT(), "mysql"))
    if "%" in spec:
        return sa.Column(name, sa.LargeBinary().with_variant(mysql.LONGBLOB(), "mysql"))
    return sa.Column(name, sa.BigInteger, nullable=False, server_default=default or "0")

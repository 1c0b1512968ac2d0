"""Histories that are written straight into an accounting database, and clients that query it without a daemon."""

import random
from types import SimpleNamespace

from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import upsert
from flurm.accounting.queries import QUERIES
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.cli.jobs.history import fetch_entries
from flurm.cli.jobs.stats import fetch_stats
from flurm.client.accounting.connection import AccountingClient
from flurm.client.accounting.usage_hours import TimeRange, fetch_usage
from flurm.client.history.recent import select_last
from flurm.core.records.registry import INITIAL_REGISTRY, Tres
from protocol.codec import decode_body
from protocol.constants import BATCH_STEP, EXTERN_STEP, NO_VAL, JobState, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST

NOW_S, DAY_S, ANN, BEN = 1_800_000_000, 86400, 71001, 71002
_GPU_TRES = {"gpu": 1001, "gpumem": 1002, "gpuutil": 1003}
REGISTRY = INITIAL_REGISTRY.with_(
    tres=INITIAL_REGISTRY.tres.update({f"gres/{name}": Tres(f"gres/{name}", n) for name, n in _GPU_TRES.items()})
)


def job_row(job_id, state=JobState.COMPLETE, *, submit=NOW_S - 900, wait_s=10, run_s=60, **columns):
    """Return the row of one of ann's jobs, which has ended in `state` unless that is pending or running."""
    row = {"jobid": job_id, "submit": submit, "cluster": "cluster", "uid": ANN, "gid": ANN, "eligible": submit}
    row |= {"jobname": "train", "account": "lab", "tres_req_str": "1=2", "end": t.NEVER, "end_state": 0}
    if wait_s is not None and state != JobState.PENDING:
        row |= {"start": submit + wait_s, "state": 1, "nodes": "n1", "tres_alloc_str": "1=2,1001=1"}
    if state > JobState.SUSPENDED:
        row |= {"end": submit + (wait_s or 0) + run_s, "end_state": int(state), "exitcode": 256 * (state == 5)}
    return row | columns


def step_row(job, step=BATCH_STEP, name="batch", percent=50):
    """Return the row of a step that lasts as long as its job."""
    row = {key: job[key] for key in ("jobid", "submit", "cluster", "start", "end")}
    stats = None if percent is None else f'{{"in_tot":"2=100,1002=4096,1003={percent}"}}'
    return row | {"step": step, "component": NO_VAL, "stepname": name, "user_us": 10**6 + job["jobid"], "stats": stats}


def write_rows(database, jobs, steps=(), suspensions=()):
    with database.writing() as connection:
        for table, rows in ((t.jobs, jobs), (t.steps, steps), (t.suspensions, suspensions)):
            upsert(connection, table, rows)


def write_mixed_history(database, seed, count):
    """Replace the history with ten days of two users' jobs and arrays, with every kind of row."""
    rng, jobs, suspensions, next_id = random.Random(seed), [], [], 1
    states = [JobState.COMPLETE] * 8 + [JobState.FAILED] * 2 + [JobState.CANCELLED, JobState.TIMEOUT]

    def add(job_id, submit, **columns):
        state = rng.choice(states + [JobState.RUNNING, JobState.PENDING] * (rng.random() < 0.3))
        if rng.random() < 0.1:
            earlier = rng.choice([JobState.NODE_FAIL, JobStateFlag.REQUEUE, JobStateFlag.RESIZING])
            jobs.append(job_row(job_id, earlier, submit=submit, **columns))
            submit, columns["restart_cnt"] = submit + 70, int(earlier != JobStateFlag.RESIZING)
        wait_s = None if state == JobState.CANCELLED and rng.random() < 0.5 else rng.randrange(3000)
        run_s = rng.choice([0, 5, 600, min(DAY_S, NOW_S - submit - 3000)])
        jobs.append(row := job_row(job_id, state, submit=submit, wait_s=wait_s, run_s=run_s, **columns))
        if "start" in row:
            row |= {"nodes": rng.choice(["n1", "n2"]), "tres_alloc_str": rng.choice(["1=2", "1=4,1001=2"])}
            if rng.random() < 0.1:
                key = {name: row[name] for name in ("jobid", "submit", "cluster")}
                suspensions.append(key | {"start": row["start"] + 1, "end": row["start"] + 4})

    for submit in sorted(rng.randrange(NOW_S - 10 * DAY_S, NOW_S - 5000) for _ in range(count)):
        uid, size = rng.choice([ANN, ANN, BEN]), rng.choice([0, 0, 0, 1, 12])
        array = {"array_job_id": next_id, "uid": uid}
        for task in range(size):
            add(next_id + 1 + task, submit, array_task_id=task, **array)
        if size and rng.random() < 0.3:
            jobs.append(
                job_row(next_id, JobState.CANCELLED, submit=submit, wait_s=None, array_task_str="0x7000", **array)
            )
        else:
            add(next_id, submit, **(array | {"array_task_id": size} if size else {"uid": uid}))
        next_id += size + 1
    started = [job for job in jobs if "start" in job]
    steps = [step_row(job, percent=rng.choice([None, 30, 170])) for job in started]
    steps += [step_row(job, EXTERN_STEP, "extern") | {"end": t.NEVER} for job in started[::3]]
    steps += [step_row(job, 0, "python", 20) | {"end": t.NEVER} for job in started[::5]]
    with database.writing() as connection:
        for table in (t.jobs, t.steps, t.suspensions):
            connection.execute(table.delete())
    write_rows(database, jobs, steps, suspensions)


def connect(database, *, ignores_selection=False, uid=0, private_data=(), prepare=lambda connection: None):
    """Return an accounting client. Its `record_count` is the number of job records that it has received."""

    def ask(msg_type, cond):
        txn = RegistryTransaction(REGISTRY, uid, is_super_user=not uid, now_s=NOW_S, private_data=private_data)
        with database.reading() as connection:
            prepare(connection)
            body = QUERIES["jobs"].run(replace(cond, format_list=None) if ignores_selection else cond, txn, connection)
        reply = decode_body(Dbd.DBD_GOT_JOBS, bytes(body), NEWEST)
        client.record_count += len(reply.items or ())
        return reply

    client = AccountingClient(SimpleNamespace(flags=0, ask=ask, version=NEWEST), "cluster")
    client.tres, client.record_count = {row.id: name for name, row in REGISTRY.tres.items()}, 0
    return client


def list_history(client, limit=20, *, failed=False, days=7):
    """Return what `flurm history` prints for ann, and whether it says that there are more jobs."""
    entries = fetch_entries(client, ANN, NOW_S - days * DAY_S, select_last(limit, only_failed=failed), NOW_S)
    return entries[-limit:], 0 < limit < len(entries)


def summarize_everything(client):
    """Return the results of `flurm history`, `flurm stats` and `flurm usage` with several options."""
    options = [(limit, failed, days) for limit in (0, 1, 7) for failed in (False, True) for days in (1, 7)]
    week = TimeRange(NOW_S - 7 * DAY_S, NOW_S)
    return (
        [list_history(client, limit, failed=failed, days=days) for limit, failed, days in options],
        [fetch_stats(client, ANN, days, NOW_S) for days in (1, 7)],
        [fetch_usage(client, week, "user"), fetch_usage(client, week, "account", BEN)],
    )

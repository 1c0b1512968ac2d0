"""Accounting with a million jobs: flurmdbd on SQLite beside slurmdbd on MariaDB. Run: python -m bench.accounting [JOBS]

Each database is filled by SQL: 100 users, 100 days, a batch step for each job. Then Debian's sacct asks for one user's
day, and a controller reports further jobs, four messages each, until sacct shows the last. Needs what the tests need.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from collections.abc import Iterator

from protocol import messages as w
from protocol.constants import BATCH_STEP, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.nested import Message, pack_messages
from protocol.versions import Version
from tests.accounting import past
from tests.accounting.office import Cast, Office, why_not

TRES = "1=1,2=100,4=1,5=1"
QUERY = "sacct -nP -u 1001 -S 2024-03-20 -E 2024-03-21 -o jobid,state,elapsed,maxrss"
FILL = {
    "slurmdbd": """
        insert into testc_job_table (job_db_inx, id_job, time_submit, time_eligible, time_start, time_end, id_user,
            state, job_name, \\`partition\\`, nodelist, tres_alloc, tres_req, id_assoc, id_group, cpus_req,
            nodes_alloc, het_job_offset)
        select seq, seq, {job} from seq_1_to_{jobs};
        insert into testc_step_table (job_db_inx, id_step, time_start, time_end, state, step_name, nodelist, tres_alloc,
            tres_usage_in_max)
        select job_db_inx, -5, time_start, time_end, 3, 'batch', 'n1', tres_alloc, '2=1024' from testc_job_table;
        analyze table testc_job_table, testc_step_table;
    """,
    "flurmdbd": """
        with recursive numbers(seq) as (select 1 union all select seq + 1 from numbers where seq < {jobs})
        insert into flurm_jobs (cluster, jobid, submit, eligible, start, end, uid, end_state, jobname, partition, nodes,
            tres_alloc_str, tres_req_str, associd, gid, req_cpus, alloc_nodes, het_job_offset)
        select 'testc', seq, {job} from numbers;
        insert into flurm_steps (cluster, jobid, submit, step, component, start, end, state, stepname, nodes,
            tres_alloc_str, stats)
        select cluster, jobid, submit, 4294967291, 4294967294, start, end, 3, 'batch', 'n1', tres_alloc_str,
            json_object('in_max', '2=1024') from flurm_jobs;
    """,
}
RUN_SQL = {
    "slurmdbd": """mariadb -S /mnt/db/socket --init-command="set sql_mode=''" slurm_acct_db -e""",
    "flurmdbd": "python -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])' /mnt/db/db",
}


class OnDisk(Office):
    """Databases, and what waits for them, lie on the machine's disk."""

    def __init__(self, cast: Cast, directory: str) -> None:
        self._directory = directory
        super().__init__(cast)

    def start_database(self) -> None:
        for name, place in (("db", "/mnt/db"), ("own", "/mnt/cluster/own-dbd")):
            self.does(f"mkdir -p {self._directory}/{name} {place}; mount --bind {self._directory}/{name} {place}")
        super().start_database()


def measure(cast: Cast, jobs: int) -> tuple[str, list[float]]:
    """What sacct prints; its seconds, job ends a second, and MiB more after three lots of them than after one."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, OnDisk(cast, directory) as office:
        at = f"{past.DAY} + round(seq * {100 * 86400 / jobs})"
        job = f"{at}, {at}, {at}, {at} + 600, 1001 + seq % 100, 3, 'job', 'debug', 'n1', "
        job += f"'{TRES}', '{TRES}', 2, 0, 1, 1, {NO_VAL}"
        office.does(f'{RUN_SQL[cast.keeper]} "{FILL[cast.keeper].format(job=job, jobs=jobs)}"', timeout_s=1800)
        timed = office.does(f"TIMEFORMAT=%R; for i in $(seq 7); do (time {QUERY} > out) 2>&1; done", timeout_s=600)
        lot, rates, sizes = max(jobs // 100, 250), [], []
        for first in range(jobs + 1, jobs + 3 * lot, lot):
            rates.append(float(office.does(f"python -m bench.accounting report {first} {lot}", timeout_s=900)))
            sizes.append(int(office.does("ps -o rss= $(cat /mnt/cluster/dbd.pid)")) / 1024)
        seconds = statistics.median(map(float, timed.split()))
        return office.read("/mnt/root/out"), [seconds, statistics.median(rates), sizes[-1] - sizes[0]]


def _life_of(job_id: int, now_s: int) -> Iterator[Message]:
    job = {"job_id": job_id, "submit_time": now_s, "start_time": now_s, "nodes": "n1", "assoc_id": 2}
    step = {"step_id": w.StepId(0, job_id, BATCH_STEP, NO_VAL), "job_submit_time": now_s, "total_tasks": 1}
    yield Message(Dbd.DBD_JOB_START, w.DbdJobStart(job_state=1, eligible_time=now_s, tres_alloc_str=TRES, **job))
    yield Message(Dbd.DBD_STEP_START, w.DbdStepStart(name="batch", nodes="n1", node_inx="0", start_time=now_s, **step))
    yield Message(Dbd.DBD_STEP_COMPLETE, w.DbdStepComplete(end_time=now_s, jobacct=past.used(1), **step))
    yield Message(Dbd.DBD_JOB_COMPLETE, w.DbdJobComplete(job_state=3, end_time=now_s, **job))


def report(first: int, count: int) -> float:
    """Inside the sandbox: jobs a second, from the first message until the last job is read back."""
    ask, now_s = past.Controller("22.05").ask, int(time.time())
    told = [each for job_id in range(first, first + count) for each in _life_of(job_id, now_s)]
    lots = [pack_messages(told[at : at + 1000], Version.V22_05) for at in range(0, len(told), 1000)]
    began_s = time.monotonic()
    for lot in lots:
        assert len(ask(Dbd.DBD_SEND_MULT_MSG, lot).items) == len(lot.items)
        ask(Dbd.DBD_FINI, w.DbdFini(commit=1))
    last = w.SelectedStep(w.StepId(0, first + count - 1, NO_VAL, NO_VAL), NO_VAL, NO_VAL)
    (job,) = ask(Dbd.DBD_GET_JOBS_COND, w.DbJobCond(step_list=[last], usage_end=now_s + 3600)).items
    assert (job.state, job.steps[0].state) == (3, 3)
    return count / (time.monotonic() - began_s)


def main(jobs: int = 1_000_000) -> None:
    """Print the table."""
    if reason := why_not("22.05"):
        sys.exit(f"bench: {reason}")
    (expected, theirs), (seen, ours) = (measure(c, jobs) for c in (Cast("slurmdbd", "mariadb"), Cast("flurmdbd")))
    assert seen == expected != "", "sacct returned different results from slurmdbd and flurmdbd"
    titles = (
        f"sacct, {len(seen.splitlines()) // 2} jobs of {jobs:,} (s)",
        "finished jobs stored (/s)",
        "memory growth (MiB)",
    )
    print(f"{'':36}{'slurmdbd':>10}{'flurmdbd':>10}{'ratio':>8}")
    for title, one, other in zip(titles, theirs, ours, strict=True):
        print(f"{title:36}{one:10.4g}{other:10.4g}" + ("" if "MiB" in title else f"{other / one:8.2f}"))


if __name__ == "__main__":
    if sys.argv[1:2] == ["report"]:
        print(report(*map(int, sys.argv[2:])))
    else:
        main(*map(int, sys.argv[1:]))

"""Compare flurmdbd on SQLite with slurmdbd on MariaDB. Run: python -m bench.accounting [JOBS]

Each database is filled through SQL with a million jobs by default, from 100 users over 100 days, each with a batch
step. Debian's sacct then queries one user's jobs for one day. Finally a fake controller reports more jobs, with four
messages each, until the last one can be read back. The requirements are those of the accounting tests.
"""

import statistics
import sys
import tempfile
import time
from collections.abc import Iterator

from protocol import messages as w
from protocol.constants import BATCH_STEP, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_nested import NestedMessage, pack_messages
from protocol.versions import Version
from tests.support.accounting import sample_history
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason

TRES = "1=1,2=100,4=1,5=1"
QUERY = "sacct -nP -u 1001 -S 2024-03-20 -E 2024-03-21 -o jobid,state,elapsed,maxrss"
FILL_SQL = {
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
SQL_COMMANDS = {
    "slurmdbd": """mariadb -S /mnt/db/socket --init-command="set sql_mode=''" slurm_acct_db -e""",
    "flurmdbd": "python -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])' /mnt/db/db",
}


class DiskBackedCluster(AccountingSandbox):
    """An accounting test cluster that keeps its databases and queued records on the host's disk."""

    def __init__(self, setup: Deployment, directory: str) -> None:
        """Set up the accounting test cluster `setup`, with its databases in `directory` on the host."""
        self._directory = directory
        super().__init__(setup)

    def start_database(self) -> None:
        """Bind-mount host directories over the sandbox's accounting storage, then start the database."""
        for name, mount_point in (("db", "/mnt/db"), ("own", "/mnt/cluster/own-dbd")):
            self.check_output(
                f"mkdir -p {self._directory}/{name} {mount_point}; mount --bind {self._directory}/{name} {mount_point}"
            )
        super().start_database()


def measure(setup: Deployment, jobs: int) -> tuple[str, list[float]]:
    """Benchmark one accounting daemon, and return sacct's output and three measurements.

    The measurements are the query time in seconds, the jobs stored per second, and the memory growth in MiB between the
    first and third batches of jobs.
    """
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, DiskBackedCluster(setup, directory) as cluster:
        time_sql = f"{sample_history.START_S} + round(seq * {100 * 86400 / jobs})"
        job = f"{time_sql}, {time_sql}, {time_sql}, {time_sql} + 600, 1001 + seq % 100, 3, 'job', 'debug', 'n1', "
        job += f"'{TRES}', '{TRES}', 2, 0, 1, 1, {NO_VAL}"
        cluster.check_output(
            f'{SQL_COMMANDS[setup.backend]} "{FILL_SQL[setup.backend].format(job=job, jobs=jobs)}"', timeout_s=1800
        )
        timings = cluster.check_output(
            f"TIMEFORMAT=%R; for i in $(seq 7); do (time {QUERY} > out) 2>&1; done", timeout_s=600
        )
        batch_size, rates, rss_mib = max(jobs // 100, 250), [], []
        for first_id in range(jobs + 1, jobs + 3 * batch_size, batch_size):
            rates.append(
                float(cluster.check_output(f"python -m bench.accounting report {first_id} {batch_size}", timeout_s=900))
            )
            rss_mib.append(int(cluster.check_output("ps -o rss= $(cat /mnt/cluster/dbd.pid)")) / 1024)
        seconds = statistics.median(map(float, timings.split()))
        return cluster.read("/mnt/root/out"), [seconds, statistics.median(rates), rss_mib[-1] - rss_mib[0]]


def _job_lifecycle_messages(job_id: int, now_s: int) -> Iterator[NestedMessage]:
    """Yield the start and completion messages of a job and its batch step."""
    job = {"job_id": job_id, "submit_time": now_s, "start_time": now_s, "nodes": "n1", "assoc_id": 2}
    step = {"step_id": w.StepId(0, job_id, BATCH_STEP, NO_VAL), "job_submit_time": now_s, "total_tasks": 1}
    yield NestedMessage(Dbd.DBD_JOB_START, w.DbdJobStart(job_state=1, eligible_time=now_s, tres_alloc_str=TRES, **job))
    yield NestedMessage(
        Dbd.DBD_STEP_START, w.DbdStepStart(name="batch", nodes="n1", node_inx="0", start_time=now_s, **step)
    )
    yield NestedMessage(
        Dbd.DBD_STEP_COMPLETE, w.DbdStepComplete(end_time=now_s, jobacct=sample_history.make_step_usage(1), **step)
    )
    yield NestedMessage(Dbd.DBD_JOB_COMPLETE, w.DbdJobComplete(job_state=3, end_time=now_s, **job))


def measure_ingest_rate(first_id: int, count: int) -> float:
    """Send finished jobs to the accounting daemon, and return the number stored per second.

    Runs inside the sandbox. The time is measured from the first message until the last job is read back.
    """
    call, now_s = sample_history.FakeController("22.05").request, int(time.time())
    messages = [
        message for job_id in range(first_id, first_id + count) for message in _job_lifecycle_messages(job_id, now_s)
    ]
    batches = [
        pack_messages(messages[offset : offset + 1000], Version.V22_05) for offset in range(0, len(messages), 1000)
    ]
    start_s = time.monotonic()
    for batch in batches:
        assert len(call(Dbd.DBD_SEND_MULT_MSG, batch).items) == len(batch.items)
        call(Dbd.DBD_FINI, w.DbdFini(commit=1))
    last_job = w.SelectedStep(w.StepId(0, first_id + count - 1, NO_VAL, NO_VAL), NO_VAL, NO_VAL)
    (job,) = call(Dbd.DBD_GET_JOBS_COND, w.DbJobCond(step_list=[last_job], usage_end=now_s + 3600)).items
    assert (job.state, job.steps[0].state) == (3, 3)
    return count / (time.monotonic() - start_s)


def main(jobs: int = 1_000_000) -> None:
    """Benchmark slurmdbd and flurmdbd with `jobs` stored jobs, and print a comparison table."""
    if reason := accounting_skip_reason("22.05"):
        sys.exit(f"bench: {reason}")
    (expected, slurm_results), (actual, flurm_results) = (
        measure(c, jobs) for c in (Deployment("slurmdbd", "mariadb"), Deployment("flurmdbd"))
    )
    assert actual == expected != "", "sacct returned different results from slurmdbd and flurmdbd"
    titles = (
        f"sacct, {len(actual.splitlines()) // 2} jobs of {jobs:,} (s)",
        "finished jobs stored (/s)",
        "memory growth (MiB)",
    )
    print(f"{'':36}{'slurmdbd':>10}{'flurmdbd':>10}{'ratio':>8}")
    for title, slurm_value, flurm_value in zip(titles, slurm_results, flurm_results, strict=True):
        print(
            f"{title:36}{slurm_value:10.4g}{flurm_value:10.4g}"
            + ("" if "MiB" in title else f"{flurm_value / slurm_value:8.2f}")
        )


if __name__ == "__main__":
    if sys.argv[1:2] == ["report"]:
        print(measure_ingest_rate(*map(int, sys.argv[2:])))
    else:
        main(*map(int, sys.argv[1:]))

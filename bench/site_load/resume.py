"""Continues with the FLURM state of an earlier run, because a large backlog takes half an hour to submit."""

from __future__ import annotations

import contextlib
import shutil
import time
from pathlib import Path

from bench.site_load.driver import Driver
from bench.site_load.nodes import RunningJob
from bench.site_load.phases import SBATCH_SLEEP
from bench.site_load.processes import as_user, memory_mib
from flurm.core import snapshot
from flurm.core.records.tables import put_changed_jobs
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state


def load_saved_site(driver: Driver, source: Path) -> None:
    """Copy a controller's state directory, and postpone the job ends in its snapshot by the time since it stopped."""
    target = driver.side.directory / "ctl1"
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock*", "checkpoint"), dirs_exist_ok=True)
    with contextlib.closing(Store(target)) as store:
        cluster = load_latest_state(store).cluster
        # The log after the snapshot stays, because the controller derives the latest accounting records from it.
        if (saved := store.snapshots.newest().snapshot) and store.snapshot:
            older, pause_s = snapshot.load(saved.content), int(time.time()) - cluster.jobs_changed_s
            jobs = [job.with_(end_s=job.end_s + pause_s) for job in older.active_jobs() if not job.is_completing]
            chunks = snapshot.dump_chunks(put_changed_jobs(older, jobs))
            store.take_snapshot(saved.index, saved.term, chunks, None, store.snapshot.configuration)
    running = {
        job.id: RunningJob(job.batch_host, job.spec.user_id, job.allocation.held.cpus)
        for job in cluster.active_jobs()
        if job.allocation and not job.is_completing and job.batch_host in driver.site.addresses
    }
    driver.nodes.resume(running, min(node.facts.daemon_start_s for node in cluster.nodes.values() if node.facts))
    driver.job_ids = sorted(cluster.pending)
    driver.full_partition_jobs = sum(j.partition == "full" and not j.state.is_finished for j in cluster.jobs.values())


async def settle(driver: Driver) -> None:
    """Replace the phases `setup` and `fill`: start the real node, and wait for the first complete backfill cycle."""
    side = driver.side
    side.spawn("node", f"{side.program_prefix} slurmd -D -N real")
    with driver.timed("first backfill cycle"):
        await side.retry("""sh -c 'sdiag | grep -q "Last cycle when: .*[0-9]"'""", interval_s=2)
    driver.srun_job_id = int(await side.retry(as_user(0, SBATCH_SLEEP)))
    await side.retry(f"sh -c 'squeue -h -t R -j {driver.srun_job_id} | grep -q .'")
    driver.record("backlog", len(driver.job_ids), "jobs")
    driver.record("running jobs", len(driver.nodes.running))
    driver.record("memory", memory_mib(side.pid), "MiB")

"""Keep a job's progress in SQLite, so that a lost run cannot overwrite what a later run has saved."""

import os
import sqlite3
import sys

JOB, RUN = os.environ["SLURM_JOB_ID"], int(os.environ.get("SLURM_RESTART_COUNT", 0))
db = sqlite3.connect("progress.db", isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS progress (job TEXT PRIMARY KEY, run INTEGER, step INTEGER)")

# Shut out earlier runs first, and only then read what they saved.
db.execute("INSERT INTO progress VALUES (?, ?, 0) ON CONFLICT (job) DO NOTHING", (JOB, RUN))
db.execute("UPDATE progress SET run = ? WHERE job = ? AND run < ?", (RUN, JOB, RUN))
(first_step,) = db.execute("SELECT step FROM progress WHERE job = ?", (JOB,)).fetchone()


def save(step: int) -> None:
    """Record a step, or exit if a later run has started."""
    if not db.execute("UPDATE progress SET step = ? WHERE job = ? AND run = ?", (step, JOB, RUN)).rowcount:
        sys.exit("a later run has taken over")

"""The privacy of command lines.

People put tokens and passwords on command lines. Slurm shows them to everybody, and so does FLURM under a slurm.conf.
Without one, only a job's owner and operators see the command and the submit line of the job and its steps.
"""

from flurm.core.records.jobs import Job

HIDE_COMMANDS = 1 << 16
"""A show flag for the caches of job listings. Clients cannot set it, because the field has 16 bits on the wire."""


def without_command_line(job: Job) -> Job:
    """Return a job as other users see it."""
    script = job.script
    return job.with_(script=script.with_(argv=(), submit_line=None)) if script.argv or script.submit_line else job

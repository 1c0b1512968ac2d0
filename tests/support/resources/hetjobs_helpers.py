"""Helpers that `unit/resources/test_hetjobs.py` shares with other test modules."""

from flurm.core import commands as c


def submit_hetjob(site, *specs):
    """Submit a heterogeneous job and return the job IDs of its components."""
    first, *others = (c.SubmitJob(spec, now_s=site.now_s) for spec in specs)
    return site.job(site.execute(c.decode(c.encode(first.with_(other_components=tuple(others))))).job_id).het_components


def run_hetjob(site, *specs):
    """Submit a heterogeneous job, run the scheduler and return the job IDs of its components."""
    components = submit_hetjob(site, *specs)
    site.wait()
    return components

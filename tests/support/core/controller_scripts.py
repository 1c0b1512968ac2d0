"""Helpers that take the jobs of a `World` through PrologSlurmctld and EpilogSlurmctld."""

from flurm.core import commands as c
from flurm.core.records.cluster import Settings
from tests.support.core.world import World

PROLOG, EPILOG = ("/etc/before",), ("/etc/after",)


def world_with_scripts(prolog=(), epilog=(), **settings):
    return World(
        settings=Settings(
            default_memory_per_cpu_mib=100,
            requeue_delay_s=0,
            prolog_slurmctld=prolog,
            epilog_slurmctld=epilog,
            **settings,
        )
    )


def start_configuring_job(world, **options):
    """Submit and schedule a job without finishing its prolog, and return its ID."""
    job_id = world.submit(**options)
    assert world.schedule() == [job_id]
    return job_id


def finish_script(world, status=0, error=None):
    """Report the end of the oldest unfinished script."""
    world.do(c.ProgramDone(now_s=world.now_s, id=min(world.cluster.programs), status=status, error=error))

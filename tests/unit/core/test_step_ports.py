"""Tests of the ports that steps reserve."""

from flurm.core import commands as c
from flurm.core.records.steps import StepSpec
from flurm.core.steps.ports import format_ports
from tests.support.core.world import World


def test_steps_get_distinct_ports_while_the_range_lasts():
    world = World()
    job = world.start()
    for count in (6, 0, 4, 3):
        spec = StepSpec(overlap=True, port_range=(100, 105), port_count=count)
        world.do(c.CreateStep(now_s=world.now_s, user_id=world.job(job).spec.user_id, job_id=job, spec=spec))
    steps = world.cluster.steps[job]
    assert [format_ports(step.ports) for step in steps.running] == ["100-101", "102-104"]
    assert len(steps.waiting) == 1

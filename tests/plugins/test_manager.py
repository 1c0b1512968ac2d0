"""The manager of a step with plugins, where no real process can be made to hit the moment."""

from types import SimpleNamespace

from flurm.node.child import Child
from flurm.node.spank.steps import StepWithPlugins


def test_a_script_is_killed_though_the_search_has_missed_it_as_its_host_ended():
    script = Child({})
    script.pid = 4711
    manager = SimpleNamespace(tasks=[script], _host=Child({}), ending=SimpleNamespace(everyone=list))
    assert StepWithPlugins._of_tasks(manager) == [4711]

"""The health JSON and `flurm status` name a task that keeps failing."""

from flurm.cli.cluster.status import list_problems
from tests.support.controller.in_process import running_controller


def test_json_and_status_name_the_failing_task(tmp_path):
    with running_controller(tmp_path) as controller:
        controller.system.env.failures.report("checking node heartbeats", "broken")
        health = controller.system.call("flurm_health_checker", "health", 30)
    assert health["failing"] == {"checking node heartbeats": "broken"}
    assert ("failing", "checking node heartbeats: broken") in list_problems(health)

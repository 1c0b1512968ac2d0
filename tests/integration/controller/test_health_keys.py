"""The keys of `failing` in the health JSON keep their released spelling, while people read plain task names."""

from pathlib import Path

import actors
import flurm
from flurm.cli.cluster.status import list_problems
from flurm.util import health_keys
from tests.support.controller.in_process import running_controller


def test_json_has_the_released_key_and_status_shows_the_task(tmp_path):
    with running_controller(tmp_path) as controller:
        controller.system.env.failures.report("checking node heartbeats", "broken")
        health = controller.system.call("flurm_health_checker", "health", 30)
    assert health["failing"] == {"heartbeats of nodes": "broken"}
    assert ("failing", "checking node heartbeats: broken") in list_problems(health)


def test_every_listed_task_exists():
    paths = {path for package in (actors, flurm) for path in Path(package.__file__).parent.rglob("*.py")}
    source = "".join(path.read_text() for path in paths - {Path(health_keys.__file__)})
    assert [task for task in health_keys.KEY_BY_TASK if f'"{task}"' not in source] == []

"""User permissions and visibility match those recorded from slurmctld 22.05 (see permissions_scenario.py)."""

import json
import sys
from pathlib import Path

import pytest

from tests.support.bridge.recorded_permissions import USER_RETURN_CODES
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.permissions_scenario import (
    ADMIN_COMMANDS,
    OPEN_CONF,
    PRIVATE_CONF,
    QUERIES,
    RECORDED,
    SUBMITS,
    run_permissions_scenario,
    wait_for_controller,
)
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import MUNGE_KEY, USERS, Sandbox

pytestmark = pytest.mark.slurm

OPEN_STEPS = (*SUBMITS, *QUERIES, *ADMIN_COMMANDS)
PRIVATE_STEPS = (*SUBMITS, *QUERIES)


@pytest.mark.parametrize("name,conf,steps", [("open", OPEN_CONF, OPEN_STEPS), ("private", PRIVATE_CONF, PRIVATE_STEPS)])
def test_user_permissions_match_slurmctld(name, conf, steps):
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as sandbox:
        start_flurm(sandbox, conf, nodes=())
        wait_for_controller(sandbox)
        actual = run_permissions_scenario(sandbox, steps)
        if name == "open":
            assert send_requests_as_alice(sandbox) == USER_RETURN_CODES
    assert actual == [
        [*step, adjust_for_flurm(output)] for *step, output in json.loads((RECORDED / f"{name}.json").read_text())
    ]


def send_requests_as_alice(sandbox: Sandbox) -> dict[str, int | str]:
    """Send each request type recorded from slurmctld as an ordinary user, and return the results."""
    command = [
        sys.executable,
        "-m",
        "tests.support.slurm.send_empty_requests",
        MUNGE_KEY,
        str(USERS["alice"]),
        *USER_RETURN_CODES,
    ]
    result = sandbox.run(command, env={"PYTHONPATH": str(Path(__file__).parents[3])})
    return json.loads(result.stdout)


def adjust_for_flurm(output: str) -> str:
    """Adjust Slurm's output: FLURM drops a partition that the user may not use from the job's list.

    Slurm keeps it in the list and skips it when scheduling.
    """
    return output.replace("alice grp,debug", "alice debug")

"""Every conformance test runs on each runtime, and on the simulator with several seeds."""

import pytest
from structlog.testing import capture_logs

from tests.otp.conformance.worlds import SimWorld, ThreadWorld
from tests.thorough import THOROUGH

SEEDS = range(1, 21) if THOROUGH else (1,)


@pytest.fixture(params=["threads", "dispatcher", *(f"sim{seed}" for seed in SEEDS)])
def world(request):
    name = request.param
    world = SimWorld(int(name[3:])) if name.startswith("sim") else ThreadWorld(dispatched=name == "dispatcher")
    with capture_logs() as world.logs:
        yield world
        world.close()

"""Runs every conformance test on each runtime, and on the simulator with several seeds."""

import pytest
from structlog.testing import capture_logs

from tests.support.otp.conformance.harness import SimHarness, ThreadHarness
from tests.thorough import THOROUGH

SEEDS = range(1, 21) if THOROUGH else (1,)


@pytest.fixture(params=["threads", "dispatcher", *(f"sim{seed}" for seed in SEEDS)])
def harness(request):
    name = request.param
    harness = SimHarness(int(name[3:])) if name.startswith("sim") else ThreadHarness(dispatched=name == "dispatcher")
    with capture_logs() as harness.logs:
        yield harness
        harness.close()

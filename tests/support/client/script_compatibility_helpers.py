"""Helpers that `unit/client/test_script_compatibility.py` shares with other test modules."""

from flurm.client.sbatch import command as sbatch
from tests.support.client.sbatch_helpers import RecordingController


def run_sbatch(*args):
    """Run sbatch against a fake controller and return the submitted job description."""
    controller = RecordingController()
    assert sbatch.run(["-Q", *args], lambda: controller) == 0
    return controller.requests[0]

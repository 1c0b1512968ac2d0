"""Tests that Slurm's `scontrol show config|nodes|partitions` prints the same under FLURM as under slurmctld."""

from collections.abc import Iterator

import pytest

from tests.support.config import conf_summary, scontrol_output
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import THOROUGH, thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.timeout(900 if THOROUGH else 120), thorough_only]
SAMPLES = (
    [name for name in conf_summary.sample_names() if name not in scontrol_output.SKIPPED_SAMPLES]
    if THOROUGH
    else scontrol_output.DEFAULT_SAMPLES
)


@pytest.fixture(scope="module", params=conf_summary.RELEASES if THOROUGH else ["22.05"])
def clients(request: pytest.FixtureRequest) -> Iterator[object]:
    if reason := skip_reason(request.param):
        pytest.skip(reason)
    from tests.support.config.record_scontrol_output import ScontrolSandbox

    with ScontrolSandbox(request.param) as instance:
        yield instance


@pytest.mark.parametrize("name", SAMPLES)
@pytest.mark.deselect(when=lambda clients, name: name not in scontrol_output.load_recorded(clients))
def test_output_under_flurm_matches_slurmctld(clients, name):
    """A thorough run also compares FLURM's own clients with those of 22.05, while the controller is up."""
    commands = (*scontrol_output.COMMANDS, "sinfo -a -o '%R %M'")
    own_commands = commands if THOROUGH and clients.release == "22.05" else ()
    outputs = clients.under_flurm(name, (*commands, *(f"{PROGRAMS}/flurm {command}" for command in own_commands)))
    assert scontrol_output.differences(clients.release, name, outputs) == []
    for command in own_commands:
        # Unknown to 22.05.
        actual = outputs[f"{PROGRAMS}/flurm {command}"].replace("= KeepPowerSaveSettings", "= (null)")
        assert scontrol_output.normalize(actual) == scontrol_output.normalize(outputs[command])


@pytest.mark.goldens
def test_slurm_still_matches_recording(clients):
    for name, recorded in scontrol_output.load_recorded(clients.release).items():
        current = clients.under_slurmctld(name)
        assert {command: host_independent_lines(text) for command, text in current.items()} == {
            command: host_independent_lines(text) for command, text in recorded.items()
        }, name


def host_independent_lines(text):
    """Return the normalized lines of output, without those that appear only if libpmix is installed."""
    return [line for line in scontrol_output.normalize(text) if line and not line.startswith(("PMIx", "MPI Plugins"))]

"""`scontrol show config|nodes|partitions` of Slurm's own clients prints under FLURM what it prints under slurmctld."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.config import echo, texts
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.test_clients import why_not
from tests.thorough import THOROUGH, thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.timeout(900 if THOROUGH else 120)]
LOOKED_AT = [name for name in echo.names() if name not in texts.ELSEWHERE] if THOROUGH else texts.SAMPLE


@pytest.fixture(scope="module", params=echo.RELEASES if THOROUGH else ["22.05"])
def clients(request: pytest.FixtureRequest) -> Iterator[object]:
    if reason := why_not(request.param):
        pytest.skip(reason)
    from tests.config.record_texts import Clients

    with Clients(request.param) as made:
        yield made


@pytest.mark.parametrize("name", LOOKED_AT)
def test_clients_print_what_they_print_under_slurmctld(clients, name):
    if name not in texts.recorded(clients.release):
        pytest.skip(f"slurmctld {clients.release} did not answer on it")
    assert texts.differences(clients.release, name, clients.under_flurm(name)) == []


@thorough_only
@pytest.mark.parametrize("clients", ["22.05"], indirect=True)
@pytest.mark.parametrize("name", LOOKED_AT)
def test_our_commands_print_what_debians_print(clients, name):
    commands = (*texts.COMMANDS, "sinfo -a -o '%R %M'")
    printed = clients.under_flurm(name, (*commands, *(f"{PROGRAMS}/flurm {each}" for each in commands)))
    for each in commands:
        ours = printed[f"{PROGRAMS}/flurm {each}"].replace("= KeepPowerSaveSettings", "= (null)")  # newer than 22.05
        assert texts.settled(ours) == texts.settled(printed[each])


@thorough_only
@pytest.mark.goldens
def test_the_recorded_texts_are_what_clients_still_print(clients):
    for name, recorded in texts.recorded(clients.release).items():
        again = clients.under_slurmctld(name)
        assert {each: on_any_machine(text) for each, text in again.items()} == {
            each: on_any_machine(text) for each, text in recorded.items()
        }, name


def on_any_machine(text):
    """The lines of a text, but for those that it has only where libpmix is installed."""
    return [line for line in texts.settled(text) if line and not line.startswith(("PMIx", "MPI Plugins"))]

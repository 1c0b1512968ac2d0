"""A running controller does not hot-load releases for which that is unsafe, and keeps launching jobs."""

import subprocess
import sys

import pytest

from flurm import nesting
from flurm.cli.upgrades import upgrade
from flurm.cli.upgrades.rolling_upgrade import MemberError, OutcomeUnknownError
from flurm.config import load
from flurm.otp.release import PACKAGES, build_release
from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons
from tests.support.upgrade.next_release import make_release
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

LOADED_ENUM_MODULES = "sorted({each.__module__ for each in __import__('enum').Enum.__subclasses__()})"


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as daemons:
        yield daemons


def assert_job_completes(cluster: Daemons) -> None:
    job_id = cluster.client.submit("true")
    assert cluster.wait_for_jobs({job_id})[job_id].job_state & BASE_STATE_MASK == JobState.COMPLETE


@thorough_only
def test_release_with_a_renamed_module_is_not_hot_loaded(cluster, tmp_path):
    # A second copy of an enum is what breaks the controller, so rename any loaded module of it that defines one.
    module = next(name for name in cluster.evaluate(LOADED_ENUM_MODULES) if name.startswith("flurm.controller."))
    result = cluster.run("upgrade", "--dry-run", str(make_release(tmp_path, "9.0", moved=(module,))))
    assert result.returncode == 0, result.stderr
    assert (
        f"restart in place, because release 9.0 removes, renames or moves the loaded module {module}" in result.stdout
    )
    assert_job_completes(cluster)


def test_rejected_upgrade_is_not_treated_as_a_timeout(cluster, tmp_path):
    config = load(cluster.config)
    with pytest.raises(MemberError, match="there is no release") as failure:
        upgrade._ControlSocketClient(config).run(config.member_name, "upgrade", str(tmp_path))
    assert not isinstance(failure.value, OutcomeUnknownError)


@thorough_only
@pytest.mark.parametrize(
    ("commit", "exit_status", "text"),
    [
        (RELEASE_0_5_0, 0, "method: restart in place"),
        pytest.param(RELEASE_0_4_0, 1, "run an intermediate release first", marks=thorough_only),
    ],
)
def test_only_the_previous_release_accepts_the_current_code(tmp_path_factory, commit, exit_status, text):
    old, new = unpack_release(tmp_path_factory.mktemp("old"), commit), tmp_path_factory.mktemp("new")
    nesting.copy(CURRENT_SOURCE, new, nested=False)
    build_release(new, "flurm", "9.0", PACKAGES)
    with Daemons(command_prefix=pythonpath_prefix(old)) as cluster:
        assert cluster.evaluate("__import__('flurm').__file__").startswith(str(old))
        command = [*pythonpath_prefix(old), sys.executable, "-m", "flurm.cli.main", "upgrade", "--dry-run", new]
        result = subprocess.run([*command, "--config", cluster.config], capture_output=True, text=True, check=False)
        assert (result.returncode, text in result.stdout + result.stderr) == (exit_status, True), result
        assert_job_completes(cluster)

"""Tests for the bf_* options of SchedulerParameters."""

import pytest

from flurm.bridge.configure import build_configure_command
from flurm.bridge.released_fields import KNOWN_FIELDS
from flurm.config import load
from flurm.config.scheduling import build_scheduling_settings
from flurm.config.slurmconf.parameters import parse_option_settings
from flurm.core import versions
from flurm.core.records.scheduling import BackfillSettings
from tests.support.scheduling.site import load_config

OPTIONS = (
    "bf_interval=-1,bf_max_time=2,bf_max_job_assoc=3,bf_max_job_user_part=4,bf_max_job_start=5,"
    "bf_max_job_array_resv=0,bf_one_resv_per_job,bf_licenses,bf_busy_nodes,bf_hetjob_prio=AVG"
)
SETTINGS = BackfillSettings(
    interval_s=-1, max_time_s=2, max_job_assoc=3, max_job_user_part=4, max_backfill_starts=5, max_array_reservations=0,
    one_reservation_per_job=True, reserves_licenses=True, prefers_busy_nodes=True, hetjob_priority="avg",
)  # fmt: skip


def command_for(options):
    config = load_config(f"SchedulerParameters={options}")
    return build_configure_command(config, now_s=1, keep_changes=True)


def test_options_are_read_from_slurm_conf():
    assert command_for(OPTIONS).scheduling.backfill == SETTINGS
    assert command_for("bf_continue").scheduling.backfill == BackfillSettings()


def test_options_are_read_from_flurm_toml(tmp_path):
    (path := tmp_path / "flurm.toml").write_text(f'[flurm]\nscheduler_parameters = "{OPTIONS}"\n')
    assert build_scheduling_settings(load(path)).backfill == SETTINGS


@pytest.mark.parametrize(
    "option", ["bf_interval", "bf_interval=0", "bf_interval=-2", "bf_max_time=3601", "bf_hetjob_prio=sum"]
)
def test_invalid_value_is_only_a_warning(option):
    warnings = []
    assert (parse_option_settings("SchedulerParameters", option, warnings), len(warnings)) == ({}, 1)


def test_every_live_version_but_the_newest_lists_its_settings():
    assert list(KNOWN_FIELDS) == list(range(versions.OLDEST_LIVE_VERSION, versions.NEWEST_VERSION))

"""The reported configuration must match that of each slurmctld release for the same slurm.conf."""

import pytest

from flurm.bridge.info.config import build_info
from flurm.config import load
from tests.support.bridge import recorded
from tests.support.slurm.slurm_conf import slurm_conf

VARIABLE_FIELDS = ("last_update", "hash_val", "version", "slurm_conf")
PLUGIN_CONFIG_FIELDS = ("mpi_conf",)
"""Slurm 24.11 includes the settings from the PMIx plugin's own configuration file."""
REPORTED_ELSEWHERE = ("tree_width",)


@pytest.mark.parametrize(("release", "version"), [("22.05", 0x2600), ("24.11", 0x2A00)])
def test_every_config_field_matches_slurmctld(tmp_path, release, version):
    (tmp_path / "slurm.conf").write_text(slurm_conf())
    munge_socket = "/run/munge/munge.socket.2"
    (tmp_path / "flurm.toml").write_text(
        f'[flurm]\nslurm_conf = "{tmp_path}/slurm.conf"\nmunge_socket = "{munge_socket}"\n'
    )
    expected = recorded.load_reply(release, "pending", "build", version).record
    config = load(tmp_path / "flurm.toml")
    actual = build_info(config, version, 0, started_s=expected.boot_time, next_job_id=expected.next_job_id)
    ignored = VARIABLE_FIELDS + PLUGIN_CONFIG_FIELDS + REPORTED_ELSEWHERE
    assert recorded.diff_fields(recorded.round_trip_record(actual, version), expected, *ignored) == {}

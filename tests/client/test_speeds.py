"""--cpu-freq as Slurm's newer commands read it."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.job_fields.layout import speeds_asked
from tests.client.test_habits import submitted


@pytest.mark.parametrize(
    ("typed", "shown", "told"),
    [
        ("high", "CPU_max_freq=High Governor=UserSpace", "High"),
        ("2400000", "CPU_max_freq=2400000 Governor=UserSpace", "2400000"),
        ("him1", "CPU_max_freq=Highm1 Governor=UserSpace", "Highm1"),
        ("onde", "Governor=OnDemand", "OnDemand"),
        ("lo-hi:perf", "CPU_min_freq=Low CPU_max_freq=High Governor=Performance", "Low-High:Performance"),
    ],
)
def test_one_speed_has_its_governor_and_words_may_be_short(typed, shown, told):
    job = submitted(f"--cpu-freq={typed}", "--wrap=true")
    assert speeds_asked(job) == shown and f"SLURM_CPU_FREQ_REQ={told}" in job.environment


@pytest.mark.parametrize("typed", ["low-", "-high", "-", "0"])
def test_half_a_range_is_refused(typed):
    with pytest.raises(CommandError, match="--cpu-freq"):
        submitted(f"--cpu-freq={typed}", "--wrap=true")

"""Parsing of --cpu-freq, following newer Slurm releases."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.job_fields.task_layout import format_cpu_freq_request
from tests.support.client.fake_controllers import run_sbatch


@pytest.mark.parametrize(
    ("value", "display", "env_value"),
    [
        ("high", "CPU_max_freq=High Governor=UserSpace", "High"),
        ("2400000", "CPU_max_freq=2400000 Governor=UserSpace", "2400000"),
        ("him1", "CPU_max_freq=Highm1 Governor=UserSpace", "Highm1"),
        ("onde", "Governor=OnDemand", "OnDemand"),
        ("lo-hi:perf", "CPU_min_freq=Low CPU_max_freq=High Governor=Performance", "Low-High:Performance"),
    ],
)
def test_single_frequency_implies_governor_and_names_can_be_abbreviated(value, display, env_value):
    job = run_sbatch(f"--cpu-freq={value}", "--wrap=true")
    assert format_cpu_freq_request(job) == display and f"SLURM_CPU_FREQ_REQ={env_value}" in job.environment


@pytest.mark.parametrize("value", ["low-", "-high", "-", "0"])
def test_incomplete_range_is_rejected(value):
    with pytest.raises(CommandError, match="--cpu-freq"):
        run_sbatch(f"--cpu-freq={value}", "--wrap=true")

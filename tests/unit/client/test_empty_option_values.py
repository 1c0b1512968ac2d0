"""Empty option values, typically from an unset shell variable, are rejected wherever Slurm rejects them."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.srun.options import effective_options
from tests.support.client.fake_controllers import run_sbatch

JOB_OPTIONS = (
    "batch", "cpu-freq", "distribution", "kill-on-invalid-dep", "mem-bind", "mem-per-gpu", "nodefile",
    "ntasks-per-gpu", "open-mode", "profile", "switches", "tmp",
)  # fmt: skip


@pytest.mark.parametrize("option", JOB_OPTIONS)
def test_sbatch_rejects_empty_value(option):
    with pytest.raises(CommandError, match=f"--{option}"):
        run_sbatch(f"--{option}=", "--wrap=true")


@pytest.mark.parametrize("name", ["cpu_bind", "mpi", "tmp"])
def test_srun_rejects_empty_value(name):
    with pytest.raises(CommandError, match=r"^srun: "):
        effective_options([(name, "")], {})


def test_empty_env_variable_and_omitted_optional_argument_are_accepted(monkeypatch):
    monkeypatch.setenv("SBATCH_DISTRIBUTION", "")
    assert run_sbatch("--kill-on-invalid-dep", "--wrap=true")

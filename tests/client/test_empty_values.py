"""An unset variable leaves an option empty: where Slurm refuses that, no job runs without what was meant."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.srun.options import in_force
from tests.client.test_habits import submitted

OF_JOBS = (
    "batch", "cpu-freq", "distribution", "kill-on-invalid-dep", "mem-bind", "mem-per-gpu", "nodefile",
    "ntasks-per-gpu", "open-mode", "profile", "switches", "tmp",
)  # fmt: skip


@pytest.mark.parametrize("option", OF_JOBS)
def test_sbatch_refuses_it(option):
    with pytest.raises(CommandError, match=f"--{option}"):
        submitted(f"--{option}=", "--wrap=true")


@pytest.mark.parametrize("name", ["cpu_bind", "mpi", "tmp"])
def test_srun_refuses_it(name):
    with pytest.raises(CommandError, match=r"^srun: "):
        in_force([(name, "")], {})


def test_an_empty_variable_and_an_argument_that_may_be_left_out_do_no_harm(monkeypatch):
    monkeypatch.setenv("SBATCH_DISTRIBUTION", "")
    assert submitted("--kill-on-invalid-dep", "--wrap=true")

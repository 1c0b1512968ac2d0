"""Unmodified workflow tools that run on top of Slurm and launch their work through `srun`."""

import sys
from pathlib import Path

import pytest

from tests.support.slurm.prerequisites import skip_reason
from tests.support.steps.two_node_cluster import TwoNodeCluster
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
TOOLS_BIN = Path(sys.prefix, "programs", "bin")
"""The directory where `make thorough` installs the tools that have many dependencies."""


def run_python(site, text, bin_dir=Path(sys.executable).parent):
    site.write("/mnt/alice/program.py", text, "alice")
    return site.check_output(f"PATH={bin_dir}:$PATH; {bin_dir}/python program.py", timeout_s=200)


def test_submitit(site):
    program = """
import os, submitit
executor = submitit.AutoExecutor(folder="logs/%j")
job = executor.submit(lambda: os.environ["SLURM_STEP_ID"])
print(executor.cluster, job.result(), [each.result() for each in executor.map_array(pow, [2, 3], [5, 2])])
"""
    assert run_python(site, program).splitlines()[-1] == "slurm 0 [32, 9]"  # This cluster has no accounting configured.


@pytest.mark.skipif(bool(skip_reason("22.05")), reason=skip_reason("22.05") or "")
def test_psij():
    """Use a fresh cluster: PSI/J fails if any job of the user, even an ended one, has a space in its reason."""
    program = """
from pathlib import Path
from psij import Job, JobExecutor, JobSpec, ResourceSpecV1
from psij.executors.batch.slurm import SlurmExecutorConfig
out = Path("out").absolute()
job = Job(JobSpec("/bin/hostname", launcher="srun", stdout_path=out, resources=ResourceSpecV1(node_count=2)))
JobExecutor.get_instance("slurm", config=SlurmExecutorConfig(queue_polling_interval=1)).submit(job)
print(job.wait().state, sorted(out.read_text().split()))
"""
    with TwoNodeCluster() as site:
        assert run_python(site, program) == "COMPLETED ['n1', 'n2']\n"


def test_snakemake(site):
    rules = """
rule all:
    input: "second"
rule first:
    output: "first"
    shell: "echo step $SLURM_STEP_ID > {output}"
rule second:
    input: "first"
    output: "second"
    shell: "tr a-z A-Z < {input} > {output}"
"""
    site.write("/mnt/alice/Snakefile", rules, "alice")
    options = "--executor slurm --slurm-status-command squeue --slurm-init-seconds-before-status-checks 2 -j 2"
    assert site.check_output(f"{TOOLS_BIN}/snakemake {options} >&2 && cat second", timeout_s=300) == "STEP 0\n"


def test_parsl(site):
    program = """
import parsl
from parsl.launchers import SrunLauncher
from parsl.providers import SlurmProvider

@parsl.python_app
def where(number):
    import os
    return number, os.environ["SLURM_STEP_NODELIST"]

if __name__ == "__main__":
    provider = SlurmProvider(nodes_per_block=2, launcher=SrunLauncher())
    executor = parsl.HighThroughputExecutor(provider=provider, max_workers_per_node=1)
    with parsl.load(parsl.Config(executors=[executor])):
        print([each.result() for each in map(where, range(2))])
"""
    assert run_python(site, program, TOOLS_BIN) == "[(0, 'n[1-2]'), (1, 'n[1-2]')]\n"


def test_executorlib(site):
    program = """
import os
from executorlib import SlurmJobExecutor
with SlurmJobExecutor() as executor:
    print(sorted(each.result() for each in [executor.submit(os.getenv, "SLURM_STEP_ID") for _ in range(2)]))
"""
    site.write("/mnt/alice/program.py", program, "alice")
    output = site.check_output(
        f"sbatch -Q -W -n2 -o out --wrap '{TOOLS_BIN}/python program.py'; cat out", timeout_s=200
    )
    assert output.splitlines()[-1] == "['0', '1']"

"""Submit jobs and run a function on a temporary cluster.

To use your own cluster instead, call `run_jobs` without the `with` block at the end.
"""

import contextlib
import tempfile

import flurm
import flurm.testing


def run_jobs() -> None:
    """Run a job array, a dependent job, a failing job and a Python function."""
    sweep = flurm.submit("echo trained with rate 0.$SLURM_ARRAY_TASK_ID", array=[1, 5], cpus=1, mem="100M")
    report = flurm.submit("echo report written", after=sweep)
    report.wait(check=True)
    for job in (*sweep.tasks(), report):
        print(job.output(), end="")

    print("exit code:", flurm.submit("exit 3").wait())
    print("squares:", flurm.map(lambda x: x * x, range(5), max_workers=2))


if __name__ == "__main__":
    # Jobs write their output files to the working directory.
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory), flurm.testing.cluster():
        run_jobs()

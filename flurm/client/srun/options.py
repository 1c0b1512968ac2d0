"""srun's options, and the variables that stand for them: within a job those that tell of the job."""

from __future__ import annotations

import os

from flurm.client.hostfiles import VARIABLE, with_hostfiles
from flurm.client.options import Given, flag, maybe, takes
from flurm.client.sbatch.options import from_environment, settled
from flurm.client.sbatch.request import Options
from flurm.client.steps.asking import options_with

__all__ = ["OPTIONS", "in_force"]

_OF_SRUN = (
    maybe("bcast", variable="SLURM_BCAST"),
    takes("chdir", "D", variable="SLURM_REMOTE_CWD SLURM_WORKING_DIR"),
    takes("container", variable="SRUN_CONTAINER SLURM_CONTAINER"),
    takes("cpu_bind", "", "cpu-bind", "cpu_bind", variable="SLURM_CPU_BIND"),
    takes("cpus_per_task", "c", variable="SRUN_CPUS_PER_TASK"),
    takes("dependency", "d", variable="SLURM_DEPENDENCY"),
    flag("disable_status", "X", variable="SLURM_DISABLE_STATUS"),
    takes("epilog", variable="SLURM_EPILOG"),
    takes("error", "e", variable="SRUN_ERROR SLURM_STDERRMODE"),
    flag("exact", variable="SLURM_EXACT"),
    takes("export", variable="SRUN_EXPORT_ENV SLURM_EXPORT_ENV"),
    takes("gres", variable="SLURM_STEP_GRES SLURM_GRES"),
    takes("input", "i", variable="SRUN_INPUT SLURM_STDINMODE"),
    flag("interactive"),
    takes("job_name", "J"),
    takes("jobid", variable="SLURM_JOB_ID SLURM_JOBID"),
    maybe("kill_on_bad_exit", "K", variable="SLURM_KILL_BAD_EXIT"),
    flag("label", "l", variable="SLURM_LABELIO"),
    takes("mpi", variable="SLURM_MPI_TYPE"),
    flag("multi_prog"),
    takes("nodes", "N", variable="SLURM_JOB_NUM_NODES SLURM_NNODES"),
    takes("ntasks", "n", variable="SLURM_NTASKS SLURM_NPROCS"),
    takes("ntasks_per_core", variable="SLURM_NTASKS_PER_CORE"),
    takes("ntasks_per_gpu", variable="SLURM_NTASKS_PER_GPU"),
    takes("ntasks_per_node", variable="SLURM_NTASKS_PER_NODE"),
    takes("output", "o", variable="SRUN_OUTPUT SLURM_STDOUTMODE"),
    flag("overlap", variable="SLURM_OVERLAP"),
    flag("preserve_env", "E"),
    takes("prolog", variable="SLURM_PROLOG"),
    maybe("propagate"),
    flag("pty"),
    flag("quit_on_interrupt"),
    takes("relative", "r"),
    takes("task_epilog", variable="SLURM_TASK_EPILOG"),
    takes("task_prolog", variable="SLURM_TASK_PROLOG"),
    flag("test_only"),
    flag("unbuffered", "u", variable="SLURM_UNBUFFEREDIO"),
    takes("wait", "W", variable="SLURM_WAIT"),
)
OPTIONS = options_with(_OF_SRUN, "SLURM")


def in_force(given: Given) -> Options:
    """What was typed, and what variables say of the rest. Raises CommandError."""
    told = dict(from_environment(os.environ, OPTIONS))
    if told.get("distribution") == "plane":
        told["distribution"] = f"plane={os.environ.get('SLURM_DIST_PLANESIZE', '')}"
    return with_hostfiles(settled(told, dict(given), "srun"), "srun", os.environ.get(VARIABLE))

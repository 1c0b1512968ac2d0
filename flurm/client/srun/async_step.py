"""`srun --async`: a step that the controller queues and launches, so that srun can exit at once."""

from collections.abc import Mapping, Sequence

import protocol.messages.interactive as wire
from flurm.client.srun import launch
from flurm.client.srun.het_components import StepComponent
from flurm.client.steps.diagnostics import CommandLog
from flurm.config.cpu_bind import with_default_binding
from protocol.constants import INFINITE16, NO_VAL, NO_VAL16, JobFlag, StepFlag
from protocol.messages.steps import LaunchParams
from protocol.versions import Version

VERSION = Version.V26_05
"""The first protocol version with asynchronous steps."""
_CONFLICTING_OPTIONS = ("bcast", "epilog", "external_launcher", "immediate", "interactive", "prolog", "pty")


def check_options(components: Sequence[StepComponent], mpi_type: str, log: CommandLog) -> None:
    """Raise CommandError if --async is combined with anything that needs a running srun."""
    options = components[0].options
    if "async" not in options:
        if "parsable" in options:
            raise log.make_error("--parsable requires --async.")
        return
    if "jobid" not in options or components[1:]:
        raise log.make_error("--async needs an existing job allocation and a step with one component")
    if mpi_type != "none":
        raise log.make_error(f"--async cannot be used with the MPI type {mpi_type}; add --mpi=none")
    if other := next((name for name in _CONFLICTING_OPTIONS if name in options), None):
        raise log.make_error(f"--async and --{other.replace('_', '-')} are mutually exclusive")
    for name in ("input", "output", "error"):
        if (target := options.get(name) or "").lower() in ("all", "-") or target.isdecimal():
            raise log.make_error(f"with --async, --{name} must name a file")


def add_launch_params(
    request: wire.StepCreateRequest,
    component: StepComponent,
    job: wire.JobDescription,
    environment: Mapping[str, str],
    log: CommandLog,
) -> None:
    """Make a step request asynchronous, and add what srun would otherwise send to the nodes itself."""
    options = component.options
    environment = {**environment, "SLURM_MPI_TYPE": "none"}  # slurmstepd fails without it.
    bind_type, cpu_bind = launch.parse_cpu_bind(options, log)
    request.flags |= int(StepFlag.ASYNC)
    request.flags |= int(StepFlag.GRES_ALLOW_TASK_SHARING) if job.bitflags & JobFlag.GRES_ALLOW_TASK_SHARING else 0
    # The request's own binding is converted to the current spelling when it is sent.
    request.tres_bind, request.tres_freq = launch.tres_bind(job, options, Version.V22_05), job.tres_freq
    request.launch_params = LaunchParams(
        has_argv=True, argv=[*launch.build_task_argv(component.command, options, request.num_tasks, log)],
        env=[f"{name}={value}" for name, value in environment.items()], cwd=job.work_dir,
        input_filename=options.get("input"), output_filename=options.get("output") or "slurm-%J.out",
        error_filename=options.get("error"), buffered_stdio="unbuffered" not in options, labelio="label" in options,
        multi_prog="multi_prog" in options, preserve_env="preserve_env" in options, mpi_plugin_name="none",
        task_prolog=options.get("task_prolog"), task_epilog=options.get("task_epilog"), task_dist=request.task_dist,
        cpus_per_task=1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task, cpu_bind=cpu_bind,
        cpu_bind_type=with_default_binding(bind_type, int(launch.implied_cpu_bind(options, component.variables))),
        tres_bind=launch.tres_bind(job, options, VERSION),
        spank_job_env=job.spank_job_env, ntasks_per_core=INFINITE16, ntasks_per_socket=INFINITE16,
        het_job_id=NO_VAL, het_job_nnodes=NO_VAL, het_job_ntasks=NO_VAL, het_job_step_cnt=NO_VAL,
        het_job_offset=NO_VAL, het_job_node_offset=NO_VAL, het_job_task_offset=NO_VAL,
        **{name: getattr(job, name) for name in launch.FIELDS_FROM_JOB},
    )  # fmt: skip
    request.launch_params.container = launch.container_of(job, options)

"""Builds the job description of `flurm.submit` from its command, options and dependencies."""

import sys
from collections.abc import Iterable, Mapping

from flurm.api.dependencies import check_purged_dependencies
from flurm.api.errors import strip_cli_prefix
from flurm.api.handle import check_same_cluster, log
from flurm.api.job_refs import JobRef, as_iterable, parse_job_ref
from flurm.api.options import (
    Command,
    OptionValue,
    build_script,
    build_sweep_script,
    check_variables,
    describe_command,
    format_options,
    format_value,
    to_sbatch_options,
)
from flurm.client import batch_submit
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.job_variables import classify_python_env, set_explicit_variables
from flurm.client.options import UsageError
from flurm.client.sweeps import script as sweep_script
from flurm.client.sweeps.parameters import Sweep
from flurm.client.value_formats import add_format_hint
from protocol.messages import JobDescription

__all__ = ["build_job_description"]


def build_job_description(
    command: Command,
    options: Mapping[str, OptionValue],
    env: Mapping[str, str],
    controller: ControllerClient,
    after: JobRef | Iterable[JobRef] | None = None,
    sweep: Sweep | None = None,
    max_running: int | None = None,
) -> JobDescription:
    """Build the job description for a command, its options, environment and dependencies, and a sweep's parameters.

    Raises TypeError or ValueError for invalid arguments, OSError for an unreadable script, and the errors of
    `check_purged_dependencies`.
    """
    check_variables(env)
    for item in (dependencies := [] if after is None else list(as_iterable(after))):
        check_same_cluster(item, controller)
    if dependencies:
        options = _with_afterok(options, dependencies)
    script = build_script(command) if sweep is None else build_sweep_script(command, sweep)
    sbatch_options = to_sbatch_options(options)
    submit_line = " ".join(
        ["flurm.submit", *format_options(sbatch_options), describe_command(command, script)]
    ).rstrip()
    try:
        if sweep is not None:
            sbatch_options = sweep_script.with_sweep_options(
                sbatch_options, sweep, max_running, controller, log.warning
            )
        job = batch_submit.build_submission(script, sbatch_options, submit_line, controller, log.info, log.warning)
    except (CommandError, UsageError) as error:
        raise ValueError(add_format_hint(strip_cli_prefix(error))) from None
    for unknown in check_purged_dependencies(dependencies, controller):
        log.warning("after: dependency job %s is unknown or was purged; the new job will not wait for it", unknown)
    set_explicit_variables(job, env, classify_python_env(env))
    if sys.getfilesystemencoding() != "utf-8":
        _restore_os_bytes(job)
    return job


def _with_afterok(options: Mapping[str, OptionValue], dependencies: list[JobRef]) -> dict[str, OptionValue]:
    """Return the options with an `afterok` dependency on the given jobs, in addition to any `dependency` option."""
    after_ids = ["_".join(str(n) for n in parse_job_ref(item) if n is not None) for item in dependencies]
    extra = [format_value("dependency", dependency)] if (dependency := options.get("dependency")) else []
    if any("?" in item for item in extra):
        raise ValueError(
            f"after= cannot be combined with dependency={dependency!r}, because '?' means any one of the jobs"
        )
    return {"kill_on_invalid_dep": True, **options, "dependency": [":".join(["afterok", *after_ids]), *extra]}


def _restore_os_bytes(job: JobDescription) -> None:
    """Recode a job's paths, arguments and environment so it gets their bytes from before locale decoding."""

    def recode(text: str | None) -> str | None:
        """Convert a string decoded with the file system encoding to the same bytes decoded as UTF-8."""
        try:
            return text and text.encode(sys.getfilesystemencoding(), "surrogateescape").decode(errors="surrogateescape")
        except UnicodeEncodeError:  # The string did not come from the OS.
            return text

    for name in ("work_dir", "std_in", "std_out", "std_err"):
        setattr(job, name, recode(getattr(job, name)))
    job.argv, job.environment = [*map(recode, job.argv)], [*map(recode, job.environment)]

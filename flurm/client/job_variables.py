"""Setting the variables that a submitter names, and supplying those that have expired (`protocol.job_variables`)."""

import os
from collections.abc import Collection, Mapping

from flurm.client.errors import CommandError
from flurm.client.fault_tolerance import prefer_variables
from flurm.util.terminal_text import sanitize_text
from protocol.job_variables import ExplicitNames, find_explicit_names, parse_environment, replace_spank_entry
from protocol.messages.job_submit import JobDescription


def set_variables(job: JobDescription, variables: Mapping[str, str], removed: tuple[str, ...] = ()) -> None:
    """Set variables in a job's environment, after removing those with some prefixes."""
    kept = {name: value for name, value in parse_environment(job.environment).items() if not name.startswith(removed)}
    job.environment = [f"{name}={value}" for name, value in {**kept, **variables}.items()]


def set_explicit_variables(job: JobDescription, variables: Mapping[str, str], names: ExplicitNames) -> None:
    """Give a job the variables of --env or of Python's `env`, and record where their values came from."""
    if variables:
        set_variables(job, variables)
        prefer_variables(job, variables)
        job.spank_job_env = replace_spank_entry(job.spank_job_env, names)


def classify_python_env(env: Mapping[str, str]) -> ExplicitNames:
    """Return the kinds of the variables in Python's `env`. A value that the process has too is the shell's."""
    from_shell = frozenset(name for name, value in env.items() if os.environ.get(name) == value)
    has_whole_shell = os.environ.keys() <= env.keys()  # As in `os.environ | {"LR": "0.1"}`.
    return ExplicitNames(frozenset(env) - from_shell, frozenset() if has_whole_shell else from_shell)


def read_explicit_names(job: JobDescription) -> ExplicitNames:
    """Return the names that the submitter of an earlier job gave. Raises CommandError."""
    try:
        variables = parse_environment(job.environment)
        return find_explicit_names(variables, job.spank_job_env, job.submit_line or "", job.script or "")
    except TypeError, ValueError:
        raise CommandError("the job's record of its --env options is damaged") from None


def supply_expired_variables(
    job: JobDescription, expired: Collection[str], required: Collection[str], *, is_remote_login: bool
) -> None:
    """Take the values that have expired from this process. Raises CommandError if it lacks a required one."""
    if unset := sorted(name for name in expired if name in required and name not in os.environ):
        listed, first = sanitize_text(", ".join(unset)), sanitize_text(unset[0])
        raise CommandError(
            f"the job took {listed} from the shell, and such values are no longer stored (job_retention); "
            f"export {'it' if len(unset) == 1 else 'them'}, or pass --env {first}=VALUE"
        )
    if is_remote_login:  # A laptop's PATH and HOME mean nothing on a node, so the job gets the login environment.
        supplied = {name: os.environ[name] for name in expired if name in required} | {"SLURM_GET_USER_ENV": "1"}
    else:
        supplied = {name: os.environ[name] for name in expired if name in os.environ}
    set_variables(job, supplied)

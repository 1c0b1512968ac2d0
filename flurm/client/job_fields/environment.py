"""Export of submission options to the job's environment."""

from protocol.messages.job_submit import JobDescription


def add_job_env(job: JobDescription, **variables: str) -> None:
    """Append variables to the job's environment."""
    job.environment = [*job.environment, *(f"{name}={value}" for name, value in variables.items())]

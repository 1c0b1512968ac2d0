"""Exceptions of the public API."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from flurm.api.records import JobInfo
from flurm.client import errors as client
from flurm.client.connection import ControllerClient
from protocol.errno import Errno

__all__ = [
    "Error",
    "JobFailed",
    "NoSuchJob",
    "Refused",
    "Unreachable",
    "WorkerLost",
    "strip_cli_prefix",
    "translate_errors",
]


class Error(Exception):
    """The base class of FLURM's exceptions. Invalid arguments raise `TypeError` or `ValueError` instead."""


class Unreachable(Error):
    """No cluster was found, no credential for it is available, or none of its controllers is serving requests."""


class Refused(Error):
    """The cluster rejected the request.

    Attributes:
        number: Slurm's error number for the cause.
    """

    def __init__(self, text: str, number: int = 0) -> None:
        """Report a request that the cluster rejected; `number` is Slurm's error number, or 0 if not given."""
        super().__init__(text)
        self.number = number


class NoSuchJob(Refused):
    """The job is unknown to the controller and to accounting, or is hidden from this user. A subclass of `Refused`."""


class JobFailed(Error):
    """A job ended unsuccessfully. Raised by `Job.wait(check=True)` and by `submit(after=...)`.

    Attributes:
        info: The `JobInfo` of the failed job.
    """

    def __init__(self, text: str, info: JobInfo) -> None:
        """Report a failed job, with the error message `text` and the job's details in `info`."""
        super().__init__(text)
        self.info = info

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the exception with its `info` argument, which default exception pickling would not pass."""
        return type(self), (*self.args, self.info), vars(self)


class WorkerLost(Error):
    """A remote function call has no result, because its worker died on every attempt or no workers remain."""


@contextmanager
def translate_errors(controller: ControllerClient, job: object = None) -> Iterator[None]:
    """Convert client errors raised in the block to public API exceptions, naming `job` if given."""
    try:
        yield
    except client.RpcError as error:
        if error.is_transient:
            addresses = ", ".join(f"{host}:{port}" for host, port in controller.addresses)
            detail = f"; {error.message}" if error.message else ""
            raise Unreachable(f"cluster {controller.cluster} at {addresses}: {error}{detail}") from None
        if error.number == Errno.ESLURM_INVALID_JOB_ID and job is not None:
            text = f"job {job} was not found in cluster {controller.cluster}; the ID is wrong or the job was purged"
            raise NoSuchJob(text, error.number) from None
        fragments = [*([] if job is None else [f"job {job}"]), str(error), *(error.message or "").splitlines()]
        raise Refused(": ".join(fragments), error.number) from None
    except client.NotConfiguredError as error:
        raise Unreachable(str(error)) from None
    except client.CommandError as error:
        raise Error(strip_cli_prefix(error)) from None


def strip_cli_prefix(error: Exception) -> str:
    """Return a command's error message without the `sbatch:` and severity prefixes or the help hint."""
    return re.sub(r'(?m)^(sbatch: )?(error: |fatal: )?|\nTry ".*', "", str(error))

"""Exceptions of the public API."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from flurm.api.records import JobInfo
from flurm.client import errors as client
from flurm.client.connection import Controller
from protocol.errno import Errno

__all__ = ["Error", "JobFailed", "NoSuchJob", "Refused", "Unreachable", "WorkerLost", "asking", "plain"]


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
        super().__init__(text)
        self.info = info

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (*self.args, self.info), vars(self)


class WorkerLost(Error):
    """A remote function call has no result, because its worker died on every attempt or no workers remain."""


@contextmanager
def asking(controller: Controller, job: object = None) -> Iterator[None]:
    """Raise what the client's code raises within as one of these; `job` is what is asked about."""
    try:
        yield
    except client.Refused as error:
        if error.passes:
            where = ", ".join(f"{host}:{port}" for host, port in controller.addresses)
            more = f"; {error.message}" if error.message else ""
            raise Unreachable(f"cluster {controller.cluster} at {where}: {error}{more}") from None
        if error.number == Errno.ESLURM_INVALID_JOB_ID and job is not None:
            text = f"job {job} was not found in cluster {controller.cluster}; the ID is wrong or the job was purged"
            raise NoSuchJob(text, error.number) from None
        said = [*([] if job is None else [f"job {job}"]), str(error), *(error.message or "").splitlines()]
        raise Refused(": ".join(said), error.number) from None
    except client.NotSetUp as error:
        raise Unreachable(str(error)) from None
    except client.CommandError as error:
        raise Error(plain(error)) from None


def plain(error: Exception) -> str:
    """What a command would print, without the command's name."""
    return re.sub(r'(?m)^(sbatch: )?(error: |fatal: )?|\nTry ".*', "", str(error))

"""What Python programs catch. An argument that makes no sense is a TypeError or a ValueError, as everywhere."""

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
    """Whatever goes wrong with a cluster."""


class Unreachable(Error):
    """There is no cluster here, no credential for it, or none of its controllers serves just now."""


class Refused(Error):
    """The cluster says no; `number` is Slurm's for the reason."""

    def __init__(self, text: str, number: int = 0) -> None:
        super().__init__(text)
        self.number = number


class NoSuchJob(Refused):
    """Neither the controller nor the history knows the job, or shows it to this user."""


class JobFailed(Error):
    """A job has not completed; `info` is how it has ended."""

    def __init__(self, text: str, info: JobInfo) -> None:
        super().__init__(text)
        self.info = info

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (*self.args, self.info), vars(self)


class WorkerLost(Error):
    """A call has no result: its workers died of it, or there are none any more."""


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
            text = f"cluster {controller.cluster} knows no job {job}, or no longer"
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

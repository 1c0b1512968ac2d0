"""The requests that a history query makes, and their implementation for commands and the Python API."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import Protocol

from flurm.client.accounting.connection import open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.output import reader as job_output
from flurm.client.steps.node_client import NodeClient
from flurm.slurm.run_records import JobRuns
from protocol import messages as wire
from protocol.constants import DbdMessageType, MessageType
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno
from protocol.job_output import JobOutputRequest

READ_TIMEOUT_S = 5.0
"""The time that a node or a local file system has for one read. After a timeout, the query does not use it again."""


class OutputSource(Protocol):
    """Access to the output of jobs with the permissions of one user."""

    uid: int

    def read_from_node(self, name: str, request: JobOutputRequest) -> wire.ForwardData | None:
        """Return a chunk of output, or None if the node does not provide it."""

    def read_locally(self, job: JobRuns, path: Path, offset: int) -> bytes | None:
        """Return a chunk of a file on this host, or None if it cannot be read. Raises TimeoutError."""


class HistorySource(OutputSource, Protocol):
    """Access to the cluster with the permissions of one user."""

    tres_ids: dict[str, int]
    """The IDs of the TRES in the records that `ask_accounting` has returned, by name."""

    def ask_controller(self, request: wire.ForwardData) -> str | None:
        """Return the controller's JSON reply, or None if it does not support the request."""

    def ask_accounting(self, selector: wire.SelectedStep, flags: JobCondFlag) -> list[wire.DbJob]:
        """Return the matching job records, or none if accounting is unavailable."""


class ClientSource:
    """The history source of a client process."""

    def __init__(self, controller: ControllerClient) -> None:
        """Use the addresses and credentials of `controller`."""
        self.uid, self._controller = controller.uid if controller.is_remote_login else os.geteuid(), controller
        self.tres_ids: dict[str, int] = {}
        self._nodes: dict[str, NodeClient] = {}
        self._unreachable: set[str] = set()
        self._has_local_timeout = False

    def ask_controller(self, request: wire.ForwardData) -> str | None:
        """Return the controller's JSON reply, or None if it does not support the request. Raises RpcError."""
        try:
            return self._controller.fetch(wire.BatchScript, MessageType.REQUEST_FORWARD_DATA, request).data
        except RpcError as error:
            if error.is_transient or error.number == Errno.ESLURM_ACCESS_DENIED:
                raise
            return None

    def ask_accounting(self, selector: wire.SelectedStep, flags: JobCondFlag) -> list[wire.DbJob]:
        """Return the matching job records, or none if accounting is unavailable."""
        with contextlib.suppress(CommandError), open_accounting("sacct", self._controller) as session:
            self.tres_ids = {name: number for number, name in session.tres.items()}
            cond = wire.DbJobCond(cluster_list=[session.cluster], flags=flags, step_list=[selector])
            return session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)
        return []

    def read_from_node(self, name: str, request: JobOutputRequest) -> wire.ForwardData | None:
        """Return a chunk of output, or None if the node does not provide it. A dead or slow node is tried once."""
        if name in self._unreachable:
            return None
        client = self._nodes.setdefault(name, NodeClient(self._controller, [name], timeout_s=READ_TIMEOUT_S))
        deadline_s = time.monotonic() + READ_TIMEOUT_S
        response = client.request(name, MessageType.REQUEST_FORWARD_DATA, wire.ForwardData(request.address))
        if isinstance(response, RpcError) and (
            response.number == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR or time.monotonic() >= deadline_s
        ):
            self._unreachable.add(name)
        return response if isinstance(response, wire.ForwardData) else None

    def is_unreachable(self, name: str) -> bool:
        """Return whether a node has failed to answer a request for output."""
        return name in self._unreachable

    def read_locally(self, job: JobRuns, path: Path, offset: int) -> bytes | None:
        """Return a chunk of a file on this host, or None if it cannot be read. Raises TimeoutError.

        Root reads it as the job's owner.
        """
        if self._controller.is_remote_login:
            return None
        if self._has_local_timeout:
            raise TimeoutError
        owner = wire.JobInfo(user_id=job.user_id, group_id=job.group_id)
        try:
            return job_output.read_locally(owner, path, offset, READ_TIMEOUT_S)[1]
        except TimeoutError:
            self._has_local_timeout = True
            raise
        except OSError:
            return None

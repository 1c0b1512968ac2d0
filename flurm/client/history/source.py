"""The requests that a history query makes, and their implementation for commands and the Python API."""

import contextlib
import os
from typing import Protocol

from flurm.client.accounting.connection import open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.output.client_sources import ENDED_RUN_TIMEOUT_S, client_sources
from flurm.client.output.sources import Sources
from flurm.core.records.registry import PAGES
from flurm.slurm.tres import parse_amounts
from protocol import messages as wire
from protocol.constants import DbdMessageType, MessageType
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno


class HistorySource(Protocol):
    """Access to the cluster with the permissions of one user."""

    uid: int
    output: Sources
    tres_ids: dict[str, int]
    """The IDs of TRES by name. May be empty while the jobs from `ask_accounting` had only those with fixed IDs."""

    def ask_controller(self, request: wire.ForwardData) -> str | None:
        """Return the controller's JSON reply, or None if it does not support the request."""

    def ask_accounting(self, selector: wire.SelectedStep, flags: JobCondFlag) -> list[wire.DbJob]:
        """Return the matching job records, or none if accounting is unavailable."""


class ClientSource:
    """The history source of a client process."""

    def __init__(self, controller: ControllerClient) -> None:
        """Use the addresses and credentials of `controller`."""
        self.uid, self.controller = controller.uid if controller.is_remote_login else os.geteuid(), controller
        self.tres_ids: dict[str, int] = {}
        self.output = client_sources(controller, ENDED_RUN_TIMEOUT_S)

    def ask_controller(self, request: wire.ForwardData) -> str | None:
        """Return the controller's JSON reply, or None if it does not support the request. Raises RpcError."""
        try:
            return self.controller.fetch(wire.BatchScript, MessageType.REQUEST_FORWARD_DATA, request).data
        except RpcError as error:
            if error.is_transient or error.number == Errno.ESLURM_ACCESS_DENIED:
                raise
            return None

    def ask_accounting(self, selector: wire.SelectedStep, flags: JobCondFlag) -> list[wire.DbJob]:
        """Return the matching job records, or none if accounting is unavailable."""
        with contextlib.suppress(CommandError), open_accounting("sacct", self.controller) as session:
            cond = wire.DbJobCond(cluster_list=[session.cluster], flags=flags, step_list=[selector])
            records: list[wire.DbJob] = session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)
            if any(number > PAGES for job in records for number in parse_amounts(job.tres_alloc_str)):
                self.tres_ids = {name: number for number, name in session.tres.items()}
            return records
        return []

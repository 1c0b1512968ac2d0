"""Fetching of slurmctld's state through ordinary RPCs, as root or SlurmUser.

The newest protocol version that both sides support is used, because it reports the most. Jobs change during the fetch,
so they are fetched last, and again until all their scripts are present. The next job ID is read after them.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from flurm.client.accounting.connection import AccountingClient
from flurm.client.errors import RpcError
from flurm.config import Config
from flurm.config.accounting import accounting_addresses, accounting_backend
from flurm.config.values import strings
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.power import SuspendExclusions
from flurm.migrate import spool
from flurm.migrate.convert.allocations import parse_node_list
from flurm.migrate.convert.jobs import job_id_of
from flurm.migrate.convert.snapshot import SlurmSnapshot
from flurm.net import rpc
from flurm.net.persistent import PersistentRpcError, connect_to_accounting
from protocol import messages as wire
from protocol.auth import FrameSigner
from protocol.constants import NO_VAL, DbdMessageType, JobFlag, MessageType, PrologFlag, ShowFlag, ShutdownOp
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.schema import Record
from protocol.versions import Version

_ALL = int(ShowFlag.ALL | ShowFlag.DETAIL)
_ASSOCIATIONS_AND_QOS = 1 | 4
_STATS_GET = 1
_MAX_ROUNDS = 5
_MAX_RESPONSE_BYTES = (1 << 32) - 1


class MigrationError(Exception):
    """The import from slurmctld failed and nothing was imported. The message gives cause and remedy."""


class SlurmctldClient:
    """A client for the slurmctld to import from. Every method may raise MigrationError."""

    def __init__(
        self,
        address: tuple[str, int],
        signer: FrameSigner,
        *,
        timeout_s: float = 60.0,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        """Contact the slurmctld at `address` and negotiate the newest common protocol version.

        `signer` authenticates the requests, `timeout_s` applies to each RPC, and `now_s` is the clock that dates a
        fetched snapshot. Raises MigrationError.
        """
        self.address, self.signer, self.timeout_s, self._now_s = address, signer, timeout_s, now_s
        self.endpoint = f"{address[0]}:{address[1]}"
        self._scripts: dict[int, bytes] = {}
        self._environments: dict[int, tuple[bytes, ...]] = {}
        self._unavailable_scripts: set[int] = set()
        self.version = self._negotiate_version()

    def fetch_snapshot(self, state_save_location: Path | None) -> SlurmSnapshot:
        """Fetch slurmctld's whole state, reading job environments from `state_save_location` if it is given."""
        partitions = self._fetch(
            wire.PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(0, _ALL)
        )
        nodes = self._fetch_nodes(partitions.partition_array)
        reservations = self._fetch(
            wire.ReservationInfoResponse, MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()
        )
        triggers = self._fetch(wire.TriggerMessage, MessageType.REQUEST_TRIGGER_GET, wire.TriggerMessage([]))
        usage = self._fetch_usage()
        steps, jobs = self._fetch_steps(), self._fetch_jobs()
        crontabs = self._fetch_crontabs(jobs)
        for _ in range(_MAX_ROUNDS):
            if not self._fetch_missing_scripts(jobs):
                break
            self._read_environments(state_save_location)
            steps, jobs = self._fetch_steps(), self._fetch_jobs()
        build = self._fetch(wire.BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, wire.LastUpdate())
        return SlurmSnapshot(
            version=self.version,
            fetched_s=int(self._now_s()),
            cluster_name=build.cluster_name or "",
            release=build.version or "",
            next_job_id=build.next_job_id,
            jobs=tuple(jobs),
            nodes=tuple(nodes),
            partitions=tuple(partitions.partition_array),
            steps=tuple(steps),
            reservations=tuple(reservations.reservation_array),
            triggers=tuple(triggers.triggers),
            crontabs=crontabs,
            usage=usage,
            scripts=dict(self._scripts),
            environments=dict(self._environments),
            suspend_exclusions=_suspend_exclusions(build) if self.version >= Version.V23_02 else None,
            defers_scripts=bool(build.prolog_flags & PrologFlag.DEFER_BATCH),
        )

    def wait_for_dbd_queue(self, timeout_s: float = 5.0) -> int:
        """Wait for slurmctld's slurmdbd queue to empty and return the number of records left.

        Records that are still queued when slurmctld stops are never sent.
        """
        deadline_s = time.monotonic() + timeout_s
        while True:
            stats = self._fetch(
                wire.StatsResponse, MessageType.REQUEST_STATS_INFO, wire.StatsRequest(command_id=_STATS_GET)
            )
            if not stats.dbd_agent_queue_size or time.monotonic() >= deadline_s:
                return stats.dbd_agent_queue_size
            time.sleep(0.1)

    def shut_down(self, timeout_s: float = 60.0) -> None:
        """Stop only slurmctld (`scontrol shutdown slurmctld`) and wait until it no longer responds."""
        self._call(MessageType.REQUEST_SHUTDOWN, wire.ShutdownRequest(int(ShutdownOp.CTLD)))
        deadline_s = time.monotonic() + timeout_s
        while time.monotonic() < deadline_s:
            try:
                rpc.call(self.address, MessageType.REQUEST_PING, None, version=self.version, signer=self.signer)
            except rpc.UnreachableError, ProtocolError:
                return
            time.sleep(0.1)
        raise MigrationError(
            f"slurmctld at {self.endpoint} is still responding {timeout_s:.0f} s after the shutdown request"
        )

    def _negotiate_version(self) -> int:
        """Return the newest protocol version in which slurmctld responds to a ping."""
        reached = False
        problem = ""
        for version in sorted(Version, reverse=True):
            try:
                response = rpc.call(
                    self.address, MessageType.REQUEST_PING, None, version=version, signer=self.signer,
                    timeout_s=self.timeout_s,
                )  # fmt: skip
            except rpc.NoResponseError:
                reached = True
                continue
            except rpc.UnreachableError as error:
                problem = str(error)
                break
            except ProtocolError:
                reached = True
                continue
            reached = True
            if response.frame.version == version and _return_code(response) == 0:
                return int(version)
        if reached:
            raise MigrationError(
                f"{self.endpoint} rejected every protocol version: it is not slurmctld 22.05 or later, or its "
                "munge key differs from this host's"
            )
        raise MigrationError(f"cannot reach slurmctld: {problem}")

    def _fetch_nodes(self, partitions: list[wire.PartitionInfo]) -> list[wire.NodeInfo]:
        """Fetch all nodes, including powered-down cloud nodes, which 22.05 returns only by name."""
        flags = _ALL | ShowFlag.FUTURE
        listed = self._fetch(wire.NodeInfoResponse, MessageType.REQUEST_NODE_INFO, wire.NodeInfoRequest(0, flags))
        nodes = list(listed.node_array)
        seen = {node.name for node in nodes if node is not None}
        for name in dict.fromkeys(
            name for part in partitions for name in parse_node_list(part.nodes) if name not in seen
        ):
            request = wire.NodeInfoSingleRequest(name, flags)
            nodes += self._fetch(wire.NodeInfoResponse, MessageType.REQUEST_NODE_INFO_SINGLE, request).node_array
        return [node for node in nodes if node is not None and node.name]

    def _fetch_jobs(self) -> list[wire.JobInfo]:
        """Fetch all jobs with their allocation details, including those in hidden partitions."""
        request = wire.JobInfoRequest(show_flags=_ALL)
        return self._fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, request).jobs

    def _fetch_steps(self) -> list[wire.StepInfo]:
        """Fetch the steps of all jobs, including those in hidden partitions."""
        all_steps = wire.StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
        request = wire.StepInfoRequest(step_id=all_steps, show_flags=int(ShowFlag.ALL))
        response = self._fetch(wire.StepInfoResponse, MessageType.REQUEST_JOB_STEP_INFO, request)
        return response.job_steps

    def _fetch_usage(self) -> wire.AssocMgrInfoResponse:
        """Fetch slurmctld's associations and QOS with their fair-share usage (REQUEST_ASSOC_MGR_INFO)."""
        request = wire.AssocMgrInfoRequest(flags=_ASSOCIATIONS_AND_QOS)
        return self._fetch(wire.AssocMgrInfoResponse, MessageType.REQUEST_ASSOC_MGR_INFO, request)

    def _fetch_crontabs(self, jobs: list[wire.JobInfo]) -> dict[int, wire.CrontabResponse]:
        """Fetch the crontabs of users with scrontab jobs, skipping any that fail, such as one just removed."""
        responses = {}
        for uid in {job.user_id for job in jobs if job.bitflags & JobFlag.CRON_JOB}:
            with suppress(RpcError):
                responses[uid] = self._call(MessageType.REQUEST_CRONTAB, wire.CrontabRequest(uid))
        return {uid: body for uid, body in responses.items() if isinstance(body, wire.CrontabResponse)}

    def _fetch_missing_scripts(self, jobs: list[wire.JobInfo]) -> bool:
        """Fetch the scripts that are still missing, one per array. Return whether any were fetched."""
        job_by_script: dict[int, int] = {}
        for job in jobs:
            if job.batch_flag:
                job_by_script.setdefault(job.array_job_id or job_id_of(job), job_id_of(job))
        missing = {script_id: job_id for script_id, job_id in job_by_script.items() if script_id not in self._scripts}
        for script_id, job_id in missing.items():
            if script_id in self._unavailable_scripts:
                continue
            request = wire.JobIdRequest(job_id=job_id, step_id=wire.StepId(0, job_id, NO_VAL, NO_VAL))
            try:
                body = self._call(MessageType.REQUEST_BATCH_SCRIPT, request)
            except RpcError as error:
                if error.number == Errno.ESLURM_ACCESS_DENIED:
                    raise MigrationError(
                        f"slurmctld at {self.endpoint} denied access to other users' batch scripts; run the "
                        "import as root or SlurmUser"
                    ) from error
                self._unavailable_scripts.add(script_id)
                continue
            if isinstance(body, wire.BatchScript) and body.data:
                self._scripts[script_id] = body.data.encode("utf-8", "surrogateescape")
            else:
                self._unavailable_scripts.add(script_id)
        return bool(set(missing) - self._unavailable_scripts)

    def _read_environments(self, state_save_location: Path | None) -> None:
        """Read the environments of the jobs whose scripts have been fetched."""
        if state_save_location is None:
            return
        for job_id in self._scripts.keys() - self._environments.keys():
            variables = spool.read_environment(state_save_location, job_id, self._scripts[job_id])
            if variables is not None:
                self._environments[job_id] = variables

    def _fetch[R: Record](self, expected: type[R], msg_type: MessageType, record: Record | None) -> R:
        """Send a request and return its response body, which must be of the `expected` type."""
        try:
            body = self._call(msg_type, record)
        except RpcError as error:
            raise MigrationError(f"{self.endpoint} rejected {msg_type.name}: {errno_text(error.number)}") from error
        if not isinstance(body, expected):
            raise MigrationError(f"cannot decode the reply from {self.endpoint} to {msg_type.name}")
        return body

    def _call(self, msg_type: MessageType, record: Record | None) -> Any:
        """Send a request and return its response body.

        Raises RpcError if slurmctld returns an error code, and MigrationError if it does not respond.
        """
        try:
            response = rpc.call(
                self.address, msg_type, record, version=self.version, signer=self.signer, timeout_s=self.timeout_s,
                limit=_MAX_RESPONSE_BYTES,
            )  # fmt: skip
        except (rpc.UnreachableError, ProtocolError) as error:
            raise MigrationError(f"{self.endpoint} did not respond to {msg_type.name}: {error}") from error
        if code := _return_code(response):
            raise RpcError(code)
        return response.body


def fetch_accounting_ids(config: Config, signer: FrameSigner) -> dict[str, Any]:
    """Fetch the `SlurmSnapshot` fields with TRES and reservation IDs, which only slurmdbd knows.

    Return an empty dictionary if no accounting daemon responds.
    """
    if accounting_backend(config) != "daemon":
        return {}
    name = ascii_lower(config.cluster_name)
    unfinished = wire.DbReservationCond([name], time_start=int(time.time()), time_end=NO_VAL)
    try:
        with connect_to_accounting(accounting_addresses(config), name, signer) as connection:
            accounts = AccountingClient(connection, config.cluster_name)
            return {
                "tres_ids": {tres: tres_id for tres_id, tres in accounts.tres.items()},
                "db_reservations": tuple(accounts.fetch_items(DbdMessageType.DBD_GET_RESVS, unfinished)),
            }
    except rpc.UnreachableError, PersistentRpcError:
        return {}


def _suspend_exclusions(build: wire.BuildInfoResponse) -> SuspendExclusions:
    """Extract SuspendExcNodes, SuspendExcParts and SuspendExcStates from slurmctld's configuration."""
    texts = build.suspend_exc_nodes, build.suspend_exc_parts, build.suspend_exc_states
    return SuspendExclusions(*(strings(text or "") for text in texts))


def _return_code(response: rpc.RpcResponse) -> int:
    """Return the code in a return code response, or 0 for any other kind of response."""
    body = response.body
    return body.return_code if isinstance(body, wire.ReturnCode | wire.ReturnCodeText) else 0

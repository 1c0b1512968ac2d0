"""Asking a slurmctld for all that matters, as any client with the rights of root or SlurmUser may.

It is asked in the newest version of the protocol that both sides know: newer ones tell more. Jobs change while one
asks: they are asked for last, again until every script is there, and the next job id after them.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from flurm.bridge.importing.answers import Answers
from flurm.bridge.importing.holdings import names_of
from flurm.bridge.importing.jobs import job_id_of
from flurm.client.accounting.asking import Accounts
from flurm.client.errors import Refused
from flurm.config import Config
from flurm.config.accounting import daemon_addresses, keeper_of
from flurm.config.values import strings
from flurm.core.records.case import lowered
from flurm.core.records.power import Kept
from flurm.importing import spool
from flurm.net import rpc
from flurm.net.persistent import TurnedDown, connect
from protocol import messages as wire
from protocol.auth import FrameSigner
from protocol.constants import NO_VAL, DbdMessageType, JobFlag, MessageType, PrologFlag, ShowFlag, ShutdownOp
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.schema import Record
from protocol.versions import Version

__all__ = ["Asking", "CannotImport", "of_the_accounts"]

_R = TypeVar("_R", bound=Record)
_ALL = int(ShowFlag.ALL | ShowFlag.DETAIL)
_ASSOCIATIONS_AND_QOS = 1 | 4
_GET = 1
_ROUNDS = 5
_LIMIT = (1 << 32) - 1


class CannotImport(Exception):
    """Nothing was taken over; the text says why, and what to do."""


class Asking:
    """A slurmctld that is asked. Every method raises CannotImport."""

    def __init__(
        self, address: tuple[str, int], signer: FrameSigner, *, timeout_s: float = 60.0,
        now_s: Callable[[], float] = time.time,
    ) -> None:  # fmt: skip
        self.address, self.signer, self.timeout_s, self._now_s = address, signer, timeout_s, now_s
        self.where = f"{address[0]}:{address[1]}"
        self._scripts: dict[int, bytes] = {}
        self._environments: dict[int, tuple[bytes, ...]] = {}
        self._refused: set[int] = set()
        self.version = self._find_version()

    def all(self, state_save_location: Path | None) -> Answers:
        """All that there is, environments from `state_save_location` where that is given."""
        partitions = self._fetch(
            wire.PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(0, _ALL)
        )
        nodes = self._nodes(partitions.partition_array)
        reservations = self._fetch(
            wire.ReservationInfoResponse, MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()
        )
        triggers = self._fetch(wire.TriggerMessage, MessageType.REQUEST_TRIGGER_GET, wire.TriggerMessage([]))
        usage = self._usage()
        steps, jobs = self._steps(), self._jobs()
        crontabs = self._crontabs(jobs)
        for _ in range(_ROUNDS):
            if not self._ask_for_scripts(jobs):
                break
            self._read_environments(state_save_location)
            steps, jobs = self._steps(), self._jobs()
        build = self._fetch(wire.BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, wire.LastUpdate())
        return Answers(
            version=self.version,
            asked_s=int(self._now_s()),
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
            kept=_kept(build) if self.version >= Version.V23_02 else None,
            defers_scripts=bool(build.prolog_flags & PrologFlag.DEFER_BATCH),
        )

    def unreported(self, patience_s: float = 5.0) -> int:
        """How many records it has for slurmdbd that do not get there in this time; nobody sends them after its end."""
        give_up_s = time.monotonic() + patience_s
        while True:
            stats = self._fetch(wire.StatsResponse, MessageType.REQUEST_STATS_INFO, wire.StatsRequest(command_id=_GET))
            if not stats.dbd_agent_queue_size or time.monotonic() >= give_up_s:
                return stats.dbd_agent_queue_size
            time.sleep(0.1)

    def shut_down(self, patience_s: float = 60.0) -> None:
        """End slurmctld, and nothing else (`scontrol shutdown slurmctld`), and wait until it is gone."""
        self._ask(MessageType.REQUEST_SHUTDOWN, wire.ShutdownRequest(int(ShutdownOp.CTLD)))
        give_up_s = time.monotonic() + patience_s
        while time.monotonic() < give_up_s:
            try:
                rpc.call(self.address, MessageType.REQUEST_PING, None, version=self.version, signer=self.signer)
            except (rpc.Unreachable, ProtocolError):
                return
            time.sleep(0.1)
        raise CannotImport(
            f"slurmctld at {self.where} is still responding {patience_s:.0f} s after the shutdown request"
        )

    def _find_version(self) -> int:
        reached = False
        problem = ""
        for version in sorted(Version, reverse=True):
            try:
                answer = rpc.call(
                    self.address, MessageType.REQUEST_PING, None, version=version, signer=self.signer,
                    timeout_s=self.timeout_s,
                )  # fmt: skip
            except rpc.NoAnswer:
                reached = True
                continue
            except rpc.Unreachable as error:
                problem = str(error)
                break
            except ProtocolError:
                reached = True
                continue
            reached = True
            if answer.frame.version == version and _return_code(answer) == 0:
                return int(version)
        if reached:
            raise CannotImport(
                f"{self.where} rejected every protocol version: it is not slurmctld 22.05 or later, or its "
                "munge key differs from this host's"
            )
        raise CannotImport(f"cannot reach slurmctld: {problem}")

    def _nodes(self, partitions: list[wire.PartitionInfo]) -> list[wire.NodeInfo]:
        """22.05 tells of a cloud node that is powered down only when it is asked for by its name."""
        flags = _ALL | ShowFlag.FUTURE
        listed = self._fetch(wire.NodeInfoResponse, MessageType.REQUEST_NODE_INFO, wire.NodeInfoRequest(0, flags))
        nodes = list(listed.node_array)
        known = {node.name for node in nodes if node is not None}
        for name in dict.fromkeys(name for each in partitions for name in names_of(each.nodes) if name not in known):
            request = wire.NodeInfoSingleRequest(name, flags)
            nodes += self._fetch(wire.NodeInfoResponse, MessageType.REQUEST_NODE_INFO_SINGLE, request).node_array
        return [node for node in nodes if node is not None and node.name]

    def _jobs(self) -> list[wire.JobInfo]:
        request = wire.JobInfoRequest(show_flags=_ALL)
        return self._fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, request).jobs

    def _steps(self) -> list[wire.StepInfo]:
        everything = wire.StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
        request = wire.StepInfoRequest(step_id=everything, show_flags=int(ShowFlag.ALL))
        found = self._fetch(wire.StepInfoResponse, MessageType.REQUEST_JOB_STEP_INFO, request)
        return found.job_steps

    def _usage(self) -> wire.AssocMgrInfoResponse:
        request = wire.AssocMgrInfoRequest(flags=_ASSOCIATIONS_AND_QOS)
        return self._fetch(wire.AssocMgrInfoResponse, MessageType.REQUEST_ASSOC_MGR_INFO, request)

    def _crontabs(self, jobs: list[wire.JobInfo]) -> dict[int, wire.CrontabResponse]:
        """Of those who have a job of scrontab; one that is refused, as when it was just removed, is not among them."""
        found = {}
        for uid in {job.user_id for job in jobs if job.bitflags & JobFlag.CRON_JOB}:
            with suppress(Refused):
                found[uid] = self._ask(MessageType.REQUEST_CRONTAB, wire.CrontabRequest(uid))
        return {uid: body for uid, body in found.items() if isinstance(body, wire.CrontabResponse)}

    def _ask_for_scripts(self, jobs: list[wire.JobInfo]) -> bool:
        """Get the scripts that are not there yet, an array's once; False where there were none to get."""
        owners: dict[int, int] = {}
        for job in jobs:
            if job.batch_flag:
                owners.setdefault(job.array_job_id or job_id_of(job), job_id_of(job))
        lacking = {owner: job_id for owner, job_id in owners.items() if owner not in self._scripts}
        for owner, job_id in lacking.items():
            if owner in self._refused:
                continue
            request = wire.JobIdRequest(job_id=job_id, step_id=wire.StepId(0, job_id, NO_VAL, NO_VAL))
            try:
                body = self._ask(MessageType.REQUEST_BATCH_SCRIPT, request)
            except Refused as error:
                if error.number == Errno.ESLURM_ACCESS_DENIED:
                    raise CannotImport(
                        f"slurmctld at {self.where} denied access to other users' batch scripts; run the "
                        "import as root or SlurmUser"
                    ) from error
                self._refused.add(owner)
                continue
            if isinstance(body, wire.BatchScript) and body.data:
                self._scripts[owner] = body.data.encode("utf-8", "surrogateescape")
            else:
                self._refused.add(owner)
        return bool(set(lacking) - self._refused)

    def _read_environments(self, state_save_location: Path | None) -> None:
        """Those of the jobs whose scripts are there."""
        if state_save_location is None:
            return
        for job_id in self._scripts.keys() - self._environments.keys():
            found = spool.environment(state_save_location, job_id, self._scripts[job_id])
            if found is not None:
                self._environments[job_id] = found

    def _fetch(self, expected: type[_R], msg_type: MessageType, record: Record | None) -> _R:
        try:
            body = self._ask(msg_type, record)
        except Refused as error:
            raise CannotImport(f"{self.where} rejected {msg_type.name}: {errno_text(error.number)}") from error
        if not isinstance(body, expected):
            raise CannotImport(f"cannot decode the reply from {self.where} to {msg_type.name}")
        return body

    def _ask(self, msg_type: MessageType, record: Record | None) -> Any:
        try:
            answer = rpc.call(
                self.address, msg_type, record, version=self.version, signer=self.signer, timeout_s=self.timeout_s,
                limit=_LIMIT,
            )  # fmt: skip
        except (rpc.Unreachable, ProtocolError) as error:
            raise CannotImport(f"{self.where} did not respond to {msg_type.name}: {error}") from error
        if code := _return_code(answer):
            raise Refused(code)
        return answer.body


def of_the_accounts(config: Config, signer: FrameSigner) -> dict[str, Any]:
    """The fields of `Answers` with ids that slurmctld does not tell. Nothing where no accounting daemon answers."""
    if keeper_of(config) != "daemon":
        return {}
    name = lowered(config.cluster_name)
    not_over = wire.DbReservationCond([name], time_start=int(time.time()), time_end=NO_VAL)
    try:
        with connect(daemon_addresses(config), name, signer) as connection:
            accounts = Accounts(connection, config.cluster_name)
            return {
                "tres_ids": {tres: number for number, tres in accounts.tres.items()},
                "reserved": tuple(accounts.items(DbdMessageType.DBD_GET_RESVS, not_over)),
            }
    except (rpc.Unreachable, TurnedDown):
        return {}


def _kept(build: wire.BuildInfoResponse) -> Kept:
    texts = build.suspend_exc_nodes, build.suspend_exc_parts, build.suspend_exc_states
    return Kept(*(strings(text or "") for text in texts))


def _return_code(answer: rpc.Answer) -> int:
    body = answer.body
    return body.return_code if isinstance(body, wire.ReturnCode | wire.ReturnCodeText) else 0

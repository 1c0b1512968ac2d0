"""A controller of whichever release: FLURM, or slurmctld from 22.05 to 26.05.

FLURM answers in the version that it is asked in; slurmctld only in its own and a few before. So a request goes out in
22.05, which costs nothing where that is understood. Where it fails, pings find the version that is; as the request was
not understood then, it may be made again.
"""

from __future__ import annotations

import contextlib
import copy
import os
import re
import time
from collections.abc import Sequence
from typing import cast

import msgspec

from flurm.client import clusters
from flurm.client.connection import VERSION, Controller
from flurm.client.errors import Refused
from flurm.net import rpc
from protocol.auth import JwtSigner
from protocol.constants import NO_VAL, NO_VAL16, NOBODY, JobShared, MessageType, PartitionFlag
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError, expand, fold_sorted
from protocol.messages import (
    BuildInfoResponse,
    DbCluster,
    JobDescription,
    JobDescriptionList,
    NodeUpdate,
    PartitionUpdate,
    Reroute,
    ReservationUpdate,
    ReturnCode,
    StepCreateRequest,
    StepInfoRequest,
    StepInfoResponse,
)
from protocol.schema import Record
from protocol.versions import Version
from protocol.versions import name as release_name

__all__ = ["AnyRelease"]

SPOKEN = (VERSION, Version.V24_11, Version.V23_11)
"""Each release understands one of these."""
_NOT_UNDERSTOOD = (
    Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR,
    Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR,
    Errno.SLURM_PROTOCOL_VERSION_ERROR,
)
_OF_ANOTHER = (Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_GROUP_ID_MISSING)
_MOST_DETOURS = 4
_UNSAID = NO_VAL, None, None
_POWER_DOWN_ON_IDLE = PartitionFlag.PDOI | PartitionFlag.PDOI_CLR
_COUNTED = (
    "cpus_per_tres", "mem_per_tres", "tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_step",
    "tres_per_task",
)  # fmt: skip


class AnyRelease(Controller):
    """The same controllers, asked in a version that they understand.

    With `tells_of_the_key` the message of a refused credential is printed, for a command that prints numbers alone.
    """

    def __init__(self, known: Controller, *, tells_of_the_key: bool = False) -> None:
        vars(self).update(vars(known))
        self._tells_of_the_key = tells_of_the_key
        self.version: int | None = None
        self._away: set[tuple[str, int]] = set()
        """Who has not been there for the last request: no other version helps, and a ping would wait as long."""

    def ask(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version: int = VERSION,
    ) -> Record:
        """As `Controller.ask`; what is the matter of another cluster of the federation is asked there, and so is the
        node that manages the steps of a job."""
        asked: AnyRelease = self
        for _ in range(_MOST_DETOURS):
            answer = asked._ask(msg_type, record, address if asked is self else None, version)
            if isinstance(answer, Reroute) and answer.stepmgr:
                return asked._ask_manager(answer.stepmgr, msg_type, record, version)
            if isinstance(answer, StepInfoResponse) and isinstance(record, StepInfoRequest):
                return asked._with_managed_steps(answer, record, version)
            if not (isinstance(answer, Reroute) and answer.has_working_cluster_rec):
                return answer
            asked = copy.copy(self)
            asked.turn_to(answer.working_cluster_rec)
        raise Refused(Errno.SLURM_UNEXPECTED_MSG_ERROR)

    def _ask_manager(self, node: str, msg_type: MessageType, record: Record | None, version: int) -> Record:
        from flurm.client.nodes import address_of

        spoken, until_s = max(version, self.version or VERSION), time.monotonic() + self.timeout_s
        while True:
            try:
                return super().ask(msg_type, _as_of(spoken, record), address=address_of(self, node), version=spoken)
            except Refused as error:  # the job is told as ready a moment before its manager is
                is_early = error.number == Errno.ESLURM_INVALID_JOB_ID and isinstance(record, StepCreateRequest)
                if not is_early or time.monotonic() > until_s:
                    raise
            time.sleep(0.1)

    def _with_managed_steps(self, told: StepInfoResponse, asked: StepInfoRequest, version: int) -> StepInfoResponse:
        """As with Slurm's commands, only where a job is named: else each job's node would be asked."""
        for job in told.stepmgr_jobs or () if asked.step_id.job_id != NO_VAL else ():
            own = msgspec.structs.replace(asked.step_id, job_id=job.job_id or job.step_id.job_id)
            request = msgspec.structs.replace(asked, step_id=own)
            with contextlib.suppress(Refused):  # it may have ended
                more = self._ask_manager(job.stepmgr or "", MessageType.REQUEST_JOB_STEP_INFO, request, version)
                steps = more.job_steps if isinstance(more, StepInfoResponse) else []  # all of them, with 24.11
                told.job_steps += [each for each in steps if own.step_id in (NO_VAL, each.step_id.step_id)]
        return told

    def turn_to(self, record: DbCluster) -> None:
        """It may be of another release."""
        before = self.addresses
        super().turn_to(record)
        self.version = self.version if self.addresses == before else None

    def prefer(self, version: int) -> None:
        """Pings find out. An older controller is asked as before, and what it cannot tell stays empty."""
        if version > (self.version or VERSION):
            self.version = self._understood((version, *(each for each in SPOKEN if each > version))) or self.version

    def _ask(
        self, msg_type: MessageType, record: Record | None, address: tuple[str, int] | None, version: int
    ) -> Record:
        """Where a credential is refused, the error's message says which."""
        spoken, self._away = max(version, self.version or VERSION, _first_for(record)), set()
        record = self._with_nodes_once(record)
        try:
            answer = super().ask(msg_type, _as_of(spoken, record), address=address, version=spoken)
        except Refused as error:
            may_be_repeated = not isinstance(record, JobDescription | JobDescriptionList)
            if error.unreachable and address is None and self._has_moved() and may_be_repeated:
                return self._ask(msg_type, record, address, version)
            if error.number in _OF_ANOTHER and isinstance(self.signer, JwtSigner) and (left := _for_anybody(record)):
                return self._ask(msg_type, left, address, version)
            if error.number in _NOT_UNDERSTOOD and self.version is None:
                self.version = self._understood()
            if error.number in _NOT_UNDERSTOOD and (self.version or VERSION) > spoken:
                return self._ask(msg_type, record, address, version)
            if error.number in _NOT_UNDERSTOOD and (self.version or spoken) < _first_for(record):
                needs = f"this request requires a controller of Slurm {release_name(spoken)} or newer"
                raise Refused(Errno.ESLURM_NOT_SUPPORTED, needs) from error
            if error.number == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
                error.message = f"the cluster {self._takes_none()}"
                if self._tells_of_the_key:
                    super()._tell_of_the_key(address or self.addresses[0])
            raise
        self.version = self.version or (spoken if spoken in SPOKEN else None)
        return _as_in_22_05(answer)

    def _with_nodes_once(self, record: Record | None) -> Record | None:
        """slurmctld 22.05 gives a new job as many nodes as its list has names: three for `-w n3,n1,n3`."""
        if isinstance(record, JobDescriptionList):
            return JobDescriptionList([cast(JobDescription, self._with_nodes_once(job)) for job in record.job_req_list])
        if isinstance(record, JobDescription) and record.req_nodes and not record.job_id_str:
            with contextlib.suppress(HostlistError):  # the controller refuses it
                names = expand(record.req_nodes)
                if len(set(names)) < len(names) and self._understood((Version.V23_11, VERSION)) == VERSION:
                    return msgspec.structs.replace(record, req_nodes=fold_sorted(set(names)))
        return record

    def _has_moved(self) -> bool:
        """Whether another controller of a remote cluster has registered meanwhile; then that one is asked."""
        if not self.is_remote or not self._away:
            return False
        before, self.addresses = self.addresses, clusters.addresses_now(self) or self.addresses
        return self.addresses != before

    def _has_failed(self, address: tuple[str, int], error: Exception) -> None:
        if not _has_hung_up(error):
            self._away.add(address)

    def _tell_of_the_key(self, address: tuple[str, int]) -> None:
        """Nothing is printed: slurmctld 24.11 says the same of a version that is too old."""

    def _understood(self, versions: Sequence[int] = SPOKEN) -> int | None:
        """The first version in which a ping is answered; None where there is none."""
        for address in (each for each in self.addresses if each not in self._away):
            for version in versions:
                try:
                    answer = rpc.call(
                        address, MessageType.REQUEST_PING, None, version=version, signer=self.signer,
                        timeout_s=self.timeout_s, connect_s=self.config.tcp_timeout or None, check=self.check_server,
                    )  # fmt: skip
                except (rpc.Unreachable, ProtocolError) as error:
                    if _has_hung_up(error):
                        continue
                    break
                if isinstance(answer.body, ReturnCode) and answer.body.return_code not in _NOT_UNDERSTOOD:
                    return version
        return None


def _has_hung_up(error: Exception) -> bool:
    """Or said something else than a frame: what a controller does with a version that it does not know."""
    has_not_read = isinstance(error.__cause__, ConnectionResetError | BrokenPipeError)
    return has_not_read or isinstance(error, rpc.NoAnswer | ProtocolError)


def _for_anybody(record: Record | None) -> Record | None:
    """A submission in the name of who runs this, with the owner left to the credential; None for anything else.

    The user of a token need not be this process's, as in a container. slurmctld 22.05 wants to be told him.
    """
    if isinstance(record, JobDescriptionList):
        parts = [cast(JobDescription, part) for each in record.job_req_list if (part := _for_anybody(each))]
        return JobDescriptionList(parts) if parts and len(parts) == len(record.job_req_list) else None
    if not isinstance(record, JobDescription) or record.job_id_str:
        return None
    is_own = (record.user_id, record.group_id) == (os.getuid(), os.getgid())
    return msgspec.structs.replace(record, user_id=NO_VAL, group_id=NO_VAL) if is_own else None


def _first_for(record: Record | None) -> int:
    """The first version that is spoken in which nothing of a request is lost."""
    match record:
        case NodeUpdate() if (record.resume_after, record.instance_id, record.instance_type) != _UNSAID:
            return Version.V23_11
        case JobDescriptionList():
            return max(map(_first_for, record.job_req_list), default=VERSION)
        case JobDescription() if record.oom_kill_step != NO_VAL16 or record.shared == JobShared.TOPO:
            return Version.V24_11
        case JobDescription() if _changes(record, "mcs_label"):
            return Version.V24_11
        case JobDescription() if record.job_size_str or _changes(record, "extra"):
            return Version.V23_11
        case ReservationUpdate() if (record.qos, record.allowed_parts) != (None, None):
            return Version.V25_11
        case ReservationUpdate() if record.tres_str or record.comment is not None:
            return Version.V24_11
        case PartitionUpdate() if record.flags & PartitionFlag.EXC_TOPO_CLR:
            return Version.V26_05
        case PartitionUpdate() if record.max_cpus_per_socket != NO_VAL or record.flags & _POWER_DOWN_ON_IDLE:
            return Version.V23_11
    return VERSION


def _changes(job: JobDescription, field: str) -> bool:
    """Older releases have the field for submissions, and pass it over in an update."""
    return bool(job.job_id_str) and getattr(job, field) is not None


def _as_of(version: int, record: Record | None) -> Record | None:
    """From 23.11 on a job or step asks for `gres/gpu:1` in place of `gres:gpu:1`, and binds `gres/gpu` for `gpu`.

    A change that names no user and no group has NOBODY for them. A reservation has one count of nodes, and of cores.
    """
    if isinstance(record, JobDescriptionList):
        return JobDescriptionList([cast(JobDescription, _as_of(version, each)) for each in record.job_req_list])
    if version >= Version.V23_11 and isinstance(record, ReservationUpdate):
        if record.core_cnts[1:]:  # of their sum the first node would get the most
            raise Refused(
                Errno.ESLURM_NOT_SUPPORTED, "with Slurm 23.11 and newer, CoreCnt must be a single total for all nodes"
            )
        nodes, cores = sum(record.node_cnts) or record.node_cnt, sum(record.core_cnts) or record.core_cnt
        return msgspec.structs.replace(record, node_cnt=nodes, core_cnt=cores)
    if version < Version.V23_11 or not isinstance(record, JobDescription | StepCreateRequest):
        return record
    counted = {name: getattr(record, name, None) for name in _COUNTED}
    spelt: dict[str, object] = {name: re.sub(r"(^|,)gres:", r"\1gres/", text) for name, text in counted.items() if text}
    spelt |= {name: NOBODY for name in ("user_id", "group_id") if getattr(record, name, None) == NO_VAL}
    if record.tres_bind:
        spelt["tres_bind"] = f"gres/{record.tres_bind}"
    return msgspec.structs.replace(record, **spelt)


def _as_in_22_05(answer: Record) -> Record:
    """From 24.05 on a configuration has lists of the programs around jobs."""
    if isinstance(answer, BuildInfoResponse):
        for name in ("prolog", "epilog", "prolog_slurmctld", "epilog_slurmctld"):
            several = getattr(answer, name.replace("log", "logs"))
            setattr(answer, name, getattr(answer, name) or ",".join(filter(None, several)) or None)
    return answer

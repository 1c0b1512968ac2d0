"""Protocol version negotiation with FLURM or with slurmctld 22.05 to 26.05.

FLURM responds in the version of the request, whereas slurmctld accepts only its own version and a few earlier ones.
Requests are first sent as 22.05, which needs no extra round trip if that is accepted. Otherwise, pings find a supported
version. The request is safe to resend because the controller could not decode it.
"""

import contextlib
import copy
import os
import re
import time
from collections.abc import Sequence
from typing import cast

import msgspec

import protocol.auth.jwt as jwt
import protocol.messages.config as config_messages
from flurm.client import cluster_selection
from flurm.client.connection import VERSION, ControllerClient
from flurm.client.errors import RpcError
from flurm.net import rpc
from protocol.constants import NO_VAL, NO_VAL16, NOBODY, JobFlag, JobShared, MessageType, PartitionFlag
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError, expand, fold_sorted
from protocol.messages.accounting import DbCluster
from protocol.messages.job_submit import JobDescription, JobDescriptionList
from protocol.messages.nodes import NodeUpdate
from protocol.messages.partitions import PartitionUpdate
from protocol.messages.replies import Reroute, ReturnCode
from protocol.messages.reservations import ReservationUpdate
from protocol.messages.steps import StepCreateRequest, StepInfoRequest, StepInfoResponse
from protocol.schema import Record
from protocol.versions import Version
from protocol.versions import name as release_name

PROBE_VERSIONS = (VERSION, Version.V24_11, Version.V23_11)
"""Every supported Slurm release accepts at least one of these versions."""
_VERSION_MISMATCH_ERRORS = (
    Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR,
    Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR,
    Errno.SLURM_PROTOCOL_VERSION_ERROR,
)
_OWNER_MISMATCH_ERRORS = (Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_GROUP_ID_MISSING)
_MAX_REROUTES = 4
_UNSET_NODE_FIELDS = NO_VAL, None, None
_POWER_DOWN_ON_IDLE = PartitionFlag.PDOI | PartitionFlag.PDOI_CLR
_TRES_FIELDS = (
    "cpus_per_tres", "mem_per_tres", "tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_step",
    "tres_per_task",
)  # fmt: skip


class NegotiatingClient(ControllerClient):
    """A controller client that negotiates the protocol version and follows reroutes.

    `prints_auth_errors` prints why a credential was rejected, for commands that otherwise report only the error code.
    """

    def __init__(self, client: ControllerClient, *, prints_auth_errors: bool = False) -> None:
        """Take over the settings of `client`, with the protocol version not yet negotiated.

        With `prints_auth_errors`, the likely reason for a rejected credential is printed to stderr.
        """
        vars(self).update(vars(client))
        self._prints_auth_errors = prints_auth_errors
        self.version: int | None = None
        self._unreachable: set[tuple[str, int]] = set()
        """Controllers that the last request could not reach.

        They are not pinged, since that would only time out again.
        """

    def request(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version: int = VERSION,
    ) -> Record:
        """Send a request, following reroutes to a federation sibling or to the job's stepmgr node."""
        client: NegotiatingClient = self
        for _ in range(_MAX_REROUTES):
            response = client._request_with_negotiation(msg_type, record, address if client is self else None, version)
            if isinstance(response, Reroute) and response.stepmgr:
                return client._request_from_stepmgr(response.stepmgr, msg_type, record, version)
            if isinstance(response, StepInfoResponse) and isinstance(record, StepInfoRequest):
                return client._add_stepmgr_steps(response, record, version)
            if not (isinstance(response, Reroute) and response.has_working_cluster_rec):
                return response
            client = copy.copy(self)
            client.switch_cluster(response.working_cluster_rec)
        raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)

    def _request_from_stepmgr(self, node: str, msg_type: MessageType, record: Record | None, version: int) -> Record:
        """Send a request to the node that runs a job's stepmgr and return the response.

        A step creation is retried for up to the client's timeout while the node does not know the job yet. Raises
        RpcError.
        """
        from flurm.client.nodes import resolve_node_address

        wire_version, deadline_s = max(version, self.version or VERSION), time.monotonic() + self.timeout_s
        while True:
            try:
                return super().request(
                    msg_type,
                    adapt_request(wire_version, record),
                    address=resolve_node_address(self, node),
                    version=wire_version,
                )
            except RpcError as error:  # The job is reported ready just before its stepmgr is.
                is_early = error.number == Errno.ESLURM_INVALID_JOB_ID and isinstance(record, StepCreateRequest)
                if not is_early or time.monotonic() > deadline_s:
                    raise
            time.sleep(0.1)

    def _add_stepmgr_steps(self, response: StepInfoResponse, query: StepInfoRequest, version: int) -> StepInfoResponse:
        """Add the steps that stepmgr nodes manage to a step info response.

        As in Slurm, this is done only if the query names a job, to avoid contacting a node of every job.
        """
        for job in response.stepmgr_jobs or () if query.step_id.job_id != NO_VAL else ():
            step_id = msgspec.structs.replace(query.step_id, job_id=job.job_id or job.step_id.job_id)
            request = msgspec.structs.replace(query, step_id=step_id)
            with contextlib.suppress(RpcError):  # The job may have ended.
                stepmgr_response = self._request_from_stepmgr(
                    job.stepmgr or "", MessageType.REQUEST_JOB_STEP_INFO, request, version
                )
                # 24.11 returns all steps.
                steps = stepmgr_response.job_steps if isinstance(stepmgr_response, StepInfoResponse) else []
                response.job_steps += [step for step in steps if step_id.step_id in (NO_VAL, step.step_id.step_id)]
        return response

    def switch_cluster(self, record: DbCluster) -> None:
        """Switch to another cluster, and forget the negotiated version if the addresses change."""
        old_addresses = self.addresses
        super().switch_cluster(record)
        self.version = self.version if self.addresses == old_addresses else None

    def prefer_version(self, version: int) -> None:
        """Use at least `version` from now on if a ping shows that the controller supports it.

        With an older controller the version is unchanged, and the response fields that it lacks stay empty.
        """
        if version > (self.version or VERSION):
            self.version = (
                self._probe_version((version, *(candidate for candidate in PROBE_VERSIONS if candidate > version)))
                or self.version
            )

    def _request_with_negotiation(
        self, msg_type: MessageType, record: Record | None, address: tuple[str, int] | None, version: int
    ) -> Record:
        """Send a request, retrying after a version mismatch, a change of address or a JWT owner mismatch.

        If the credential is rejected, the error message identifies it.
        """
        wire_version, self._unreachable = max(version, self.version or VERSION, min_version_for(record)), set()
        record = self._deduplicate_required_nodes(record)
        try:
            response = super().request(
                msg_type, adapt_request(wire_version, record), address=address, version=wire_version
            )
        except RpcError as error:
            can_retry = not isinstance(record, JobDescription | JobDescriptionList)
            if error.unreachable and address is None and self._refresh_remote_address() and can_retry:
                return self._request_with_negotiation(msg_type, record, address, version)
            if (
                error.number in _OWNER_MISMATCH_ERRORS
                and isinstance(self.signer, jwt.JwtSigner)
                and (ownerless := _without_owner(record))
            ):
                return self._request_with_negotiation(msg_type, ownerless, address, version)
            if error.number in _VERSION_MISMATCH_ERRORS and self._needs_newer_version(record, wire_version, error):
                return self._request_with_negotiation(msg_type, record, address, version)
            if error.number == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
                error.message = f"the cluster {self._describe_auth_error()}"
                if self._prints_auth_errors:
                    super()._print_auth_error(address or self.addresses[0])
            raise
        self.version = self.version or (wire_version if wire_version in PROBE_VERSIONS else None)
        return _normalize_response(response) if msg_type == MessageType.REQUEST_BUILD_INFO else response

    def _needs_newer_version(self, record: Record | None, wire_version: int, error: RpcError) -> bool:
        """Return whether the controller is newer than `wire_version`, probing its version if that is unknown.

        Raises RpcError, caused by `error`, if the controller is too old for `record`.
        """
        if self.version is None:
            self.version = self._probe_version()
        if (self.version or VERSION) > wire_version:
            return True
        if (self.version or wire_version) < min_version_for(record):
            message = f"this request requires a controller of Slurm {release_name(wire_version)} or newer"
            raise RpcError(Errno.ESLURM_NOT_SUPPORTED, message) from error
        return False

    def _deduplicate_required_nodes(self, record: Record | None) -> Record | None:
        """Remove duplicates from a submission's node list if the controller is slurmctld 22.05.

        That release allocates one node per name, so `-w n3,n1,n3` would get three nodes.
        """
        if isinstance(record, JobDescriptionList):
            return JobDescriptionList(
                [cast(JobDescription, self._deduplicate_required_nodes(job)) for job in record.job_req_list]
            )
        if isinstance(record, JobDescription) and record.req_nodes and not record.job_id_str:
            with contextlib.suppress(HostlistError):  # The controller rejects an invalid hostlist.
                names = expand(record.req_nodes)
                if len(set(names)) < len(names) and self._probe_version((Version.V23_11, VERSION)) == VERSION:
                    return msgspec.structs.replace(record, req_nodes=fold_sorted(set(names)))
        return record

    def _refresh_remote_address(self) -> bool:
        """Look up an unreachable remote cluster's controller again, and return whether its address changed."""
        if not self.is_remote or not self._unreachable:
            return False
        old_addresses, self.addresses = (
            self.addresses,
            cluster_selection.lookup_registered_addresses(self) or self.addresses,
        )
        return self.addresses != old_addresses

    def _on_controller_failure(self, address: tuple[str, int], error: Exception) -> None:
        """Exclude a failed controller from version probes, unless it hung up or sent an invalid reply."""
        if _is_hangup_or_bad_reply(error):
            self._unreachable.discard(address)
        else:
            self._unreachable.add(address)

    def _print_auth_error(self, address: tuple[str, int]) -> None:
        """Print nothing, because slurmctld 24.11 also reports an outdated version as an authentication error."""

    def _probe_version(self, versions: Sequence[int] = PROBE_VERSIONS) -> int | None:
        """Return the first of `versions` in which a ping succeeds, or None."""
        if self.is_remote_login:  # Only FLURM has a gateway, and it speaks every version.
            return versions[0]
        silent = self._unreachable & self.failed_addresses  # A postponed controller may have responded after all.
        addresses = [address for address in self.addresses if address not in silent]
        remaining = {address: list(versions) for address in addresses}
        with self._failover(addresses, versions[0], can_repeat=True) as failover:
            for address in failover:
                # A postponed controller comes up again, and then answers the ping that it was last sent.
                while remaining[address]:
                    version = remaining[address][0]
                    try:
                        body = failover.send(address, self._make_ping(version)).body
                        if isinstance(body, ReturnCode) and body.return_code not in _VERSION_MISMATCH_ERRORS:
                            return version
                    except (rpc.UnreachableError, ProtocolError) as error:
                        if not _is_hangup_or_bad_reply(error):
                            self.failed_addresses.add(address)
                            break
                    del remaining[address][0]
        return None


def _is_hangup_or_bad_reply(error: Exception) -> bool:
    """Return whether the peer hung up or sent an invalid frame, as it does for an unknown version."""
    was_reset = isinstance(error.__cause__, ConnectionResetError | BrokenPipeError)
    return was_reset or isinstance(error, rpc.NoResponseError | ProtocolError)


def _without_owner(record: Record | None) -> Record | None:
    """Return the current user's submission with uid and gid unset, or None for any other request.

    The credential then determines the owner. A JWT's user can differ from the process's, as in a container. slurmctld
    22.05 requires an explicit owner.
    """
    if isinstance(record, JobDescriptionList):
        components = [
            cast(JobDescription, component) for job in record.job_req_list if (component := _without_owner(job))
        ]
        return JobDescriptionList(components) if components and len(components) == len(record.job_req_list) else None
    if not isinstance(record, JobDescription) or record.job_id_str:
        return None
    is_current_user = (record.user_id, record.group_id) == (os.getuid(), os.getgid())
    return msgspec.structs.replace(record, user_id=NO_VAL, group_id=NO_VAL) if is_current_user else None


def min_version_for(record: Record | None) -> int:
    """Return the oldest protocol version in use that can encode the request without loss."""
    match record:
        case NodeUpdate(topology_str=str()):
            return Version.V25_05
        case NodeUpdate() if (record.resume_after, record.instance_id, record.instance_type) != _UNSET_NODE_FIELDS:
            return Version.V23_11
        case JobDescriptionList():
            return max(map(min_version_for, record.job_req_list), default=VERSION)
        case JobDescription() if record.oom_kill_step != NO_VAL16 or record.shared == JobShared.TOPO:
            return Version.V24_11
        case JobDescription() if _updates_field(record, "mcs_label") or record.segment_size != NO_VAL16:
            return Version.V24_11
        case JobDescription() if record.resv_port_cnt != NO_VAL16 or record.bitflags & JobFlag.STEPMGR_ENABLED:
            return Version.V24_11
        case JobDescription() if record.job_size_str or _updates_field(record, "extra") or _has_newer_tres(record):
            return Version.V23_11
        case ReservationUpdate() if (record.qos, record.allowed_parts) != (None, None):
            return Version.V25_11
        case ReservationUpdate() if record.tres_str or record.comment is not None:
            return Version.V24_11
        case PartitionUpdate() if record.flags & (PartitionFlag.EXCLUSIVE_TOPO | PartitionFlag.EXC_TOPO_CLR):
            return Version.V26_05
        case PartitionUpdate(topology_name=str()):
            return Version.V25_05
        case PartitionUpdate() if record.max_cpus_per_socket != NO_VAL or record.flags & _POWER_DOWN_ON_IDLE:
            return Version.V23_11
    return VERSION


def _has_newer_tres(job: JobDescription) -> bool:
    """Return whether `job` requests licenses per task or binds a GRES other than GPUs, which 22.05 cannot do."""
    bindings = job.tres_bind.split("+") if job.tres_bind else ()
    return "license" in (job.tres_per_task or "") or not all(item.startswith("gpu:") for item in bindings)


def _updates_field(job: JobDescription, field: str) -> bool:
    """Return whether `job` is an update that sets `field`, which older releases accept only at submission."""
    return bool(job.job_id_str) and getattr(job, field) is not None


def adapt_request(version: int, record: Record | None) -> Record | None:
    """Convert a request from the conventions of 22.05 to those of `version`.

    Since 23.11, a job or step requests `gres/gpu:1` instead of `gres:gpu:1` and binds `gres/gpu` instead of `gpu`. An
    unset user or group is NOBODY, and a reservation has a single node count and a single core count.
    """
    if isinstance(record, JobDescriptionList):
        return JobDescriptionList([cast(JobDescription, adapt_request(version, job)) for job in record.job_req_list])
    if version >= Version.V23_11 and isinstance(record, ReservationUpdate):
        if record.core_cnts[1:]:  # Sending the sum would put most of the cores on the first node.
            raise RpcError(
                Errno.ESLURM_NOT_SUPPORTED, "with Slurm 23.11 and newer, CoreCnt must be a single total for all nodes"
            )
        nodes, cores = sum(record.node_cnts) or record.node_cnt, sum(record.core_cnts) or record.core_cnt
        return msgspec.structs.replace(record, node_cnt=nodes, core_cnt=cores)
    if version < Version.V23_11 or not isinstance(record, JobDescription | StepCreateRequest):
        return record
    tres_fields = {name: getattr(record, name, None) for name in _TRES_FIELDS}
    changes: dict[str, object] = {
        name: re.sub(r"(^|,)gres:", r"\1gres/", text) for name, text in tres_fields.items() if text
    }
    changes |= {name: NOBODY for name in ("user_id", "group_id") if getattr(record, name, None) == NO_VAL}
    if record.tres_bind:
        changes["tres_bind"] = "+".join(f"gres/{item.removeprefix('gres/')}" for item in record.tres_bind.split("+"))
    return msgspec.structs.replace(record, **changes)


def _normalize_response(response: Record) -> Record:
    """Fill the 22.05 prolog and epilog fields of a config response from the lists used since 24.05."""
    if isinstance(response, config_messages.BuildInfoResponse):
        for name in ("prolog", "epilog", "prolog_slurmctld", "epilog_slurmctld"):
            scripts = getattr(response, name.replace("log", "logs"))
            setattr(response, name, getattr(response, name) or ",".join(filter(None, scripts)) or None)
    return response

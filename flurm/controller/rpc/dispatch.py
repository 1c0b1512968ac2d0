"""The controller's RPC pipeline: authenticate, decode, route and encode the reply.

All connection handlers share one `RpcService`, which holds no per-request state. Reads are served from the published
cluster state. A write becomes a call to the manager that owns it, and the handler waits for the commit
(manager_calls.py). If admission control rejects a write or the manager's mailbox is too long, the client is asked to
retry.
"""

import errno
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

import msgspec
import structlog

from flurm.accounting.events.audit import ACTIONS
from flurm.bridge import handler_results, host_ids, replies
from flurm.bridge.admin_requests import AdminRequest, Notify, ReadAccounts
from flurm.bridge.context import Context
from flurm.bridge.federation.reroutes import reroute_request
from flurm.bridge.handler_results import ManagerCall, RetainedJobQuery
from flurm.bridge.jobs import allocations, owner, steps, waits
from flurm.bridge.jobs.architecture_warning import architecture_warnings
from flurm.bridge.jobs.fair_sharing import submission_warnings
from flurm.bridge.jobs.job_submit_fields import PluginResult
from flurm.bridge.jobs.job_submit_targets import is_het_request, join_plugin_messages, plugin_targets
from flurm.bridge.jobs.one_node import several_nodes_warnings
from flurm.bridge.jobs.partition_limits import partition_limit_warnings
from flurm.bridge.jobs.stepmgr import reroute_to_stepmgr, stepmgr_to_forward_to
from flurm.bridge.replies import ResponseForm, errno_of_unavailable
from flurm.bridge.requests import RejectingHandler, RpcSpec, ServedBy, authorize_rpc, lookup_rpc
from flurm.config.addresses import routable_client_host
from flurm.controller import mailbox_depth
from flurm.controller import messages as m
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.directory_checks import look_here
from flurm.controller.ha.step_down import FailureStreak
from flurm.controller.job_submit import SubmitPluginChain
from flurm.controller.names import DIRECTORY_CHECKER, JOB_MANAGER
from flurm.controller.read_replica.listings import is_listing, serve_from_replica
from flurm.controller.rpc import routing
from flurm.controller.rpc.admission_control import AdmissionControl
from flurm.controller.rpc.burst_buffer_script import BurstBufferScript, needs_burst_buffer_script
from flurm.controller.rpc.directory_binding import DirectoryBinder
from flurm.controller.rpc.exchange import ReplyFrame, ReplyFramer, RequestRefusedError, RpcRequest
from flurm.controller.rpc.forwarding import (
    ForwardedRequest,
    ForwardedResponse,
    Forwarder,
    NoLeaderError,
    RequestTooLargeError,
)
from flurm.controller.rpc.handler_pool import HandlerPool
from flurm.controller.rpc.job_waits import JobWaits
from flurm.controller.rpc.manager_calls import (
    RESTART_POLL_S,
    ManagerCoroutine,
    await_process,
    call_manager,
    cooperative_sleep,
)
from flurm.controller.rpc.rate_limit import RateLimiter, backoff_code
from flurm.controller.rpc.reboot_checks import check_reboot
from flurm.controller.rpc.request_shares import RequestShares
from flurm.controller.rpc.retained_jobs import answer_from_history
from flurm.controller.rpc.stepmgr_proxy import proxy_to_stepmgr
from flurm.controller.rpc.unsupported_clients import UnsupportedClients
from flurm.core.commands import AuditAdminRequest, DrainNodes, SubmitJob
from flurm.core.effects import Done, Rejected, StepCreated, Submitted
from flurm.core.outcome import is_super_user
from flurm.core.request_dedup import get_cached_reply
from flurm.net.server.listener import IncomingRequest
from flurm.otp import Overloaded, SystemPort
from flurm.raft.effects import Reject, RejectReason
from flurm.slurm.sanitize import sanitize_record
from flurm.storage.errors import StorageError, StorageFullError
from flurm.util.threads import hand_off_dispatcher
from protocol import leases
from protocol.auth import CredentialError, Identity, credential_id
from protocol.auth.authenticator import AccessDenied, UserNameConflict, get_forwarded_identity
from protocol.constants import AUTH_PLUGIN_JWT, MessageType
from protocol.errno import Errno
from protocol.extensions import LookAtOwnDirectory, encode_node_reply, encode_reply
from protocol.frame import Frame, decode_frame
from protocol.job_waits import AwaitJob
from protocol.messages import ReturnCodeText, TokenResponse, WillRunResponse
from protocol.versions import Version, describe_unsupported, is_supported

CALL_TIMEOUT_S = 30.0
APPLIED_POLL_S = 0.001
SCHEDULER_WAIT_S = 2.0
"""How long an allocation request waits for the scheduler's first decision before it is reported as pending."""
CONFIRMING_MANAGER = JOB_MANAGER
RESERVED_HANDLERS = 8
"""Handlers that never wait for a manager, so that reads and "busy" replies are always possible."""
MAX_INLINE_BYTES = 65_536
"""Larger requests take too long to verify and decode on the dispatcher thread."""
RATE_LIMITED = "rate_limited"
OLD_VERSION = "version"
_NO_PLUGIN_RESULT = PluginResult()
_FINAL_REPLIES = (Rejected, Done)

log = structlog.get_logger(__name__)


class NotLeaderError(Exception):
    """Another controller must serve the request. `maybe_executed` is set if this one had started on it."""

    def __init__(self, maybe_executed: bool = False) -> None:
        """Record whether this controller had started on the request, so that it may have taken effect."""
        super().__init__()
        self.maybe_executed = maybe_executed


class LeadershipLostError(Exception):
    """Leadership changed during a request, so its command may or may not have been committed."""

    def __init__(self, unavailable: m.Unavailable) -> None:
        """Wrap the reply that says why Raft did not confirm the request's command."""
        super().__init__(unavailable.reason.value)
        self.unavailable = unavailable


class RpcService:
    """The request-processing logic and state shared by all of the controller's connection handlers."""

    def __init__(
        self, env: BaseEnvironment, *, handlers: int = 8, handlers_max: int = 64, is_draining: Callable[[], bool] = bool
    ) -> None:
        """Set up the controller's request limits, reply encoding, job submit plugins and forwarding.

        `handlers` is the number of permanent connection handlers, and `handlers_max` the number that users' requests
        share. No handler is started here. Requests stop waiting for jobs when the controller `is_draining`.
        """
        self.env = env
        self.published = env.published
        self._clock = env.clock
        self.shares = RequestShares(handlers_max, env.config.max_connections, env.config.max_request_memory)
        self.pool = HandlerPool(handlers, self.shares.max_handlers)
        self._rate_limiter = RateLimiter()
        self.refused: dict[str, int] = {}
        self.unsupported_clients = UnsupportedClients(env.clock.monotonic)
        self.reply_health = FailureStreak()
        """Tracks whether handlers survive to deliver the managers' replies."""
        self.admission = AdmissionControl(max(handlers_max - RESERVED_HANDLERS, 1))
        self._authority = env.authority
        self._framer = ReplyFramer(env.authority, env.clock)
        self._request_ids = env.request_ids
        self._forwarder = env.forwarder
        self.submit_plugins = SubmitPluginChain()
        self._buffer_script = BurstBufferScript()
        self._directories = DirectoryBinder(env)
        self._job_waits = JobWaits(env.published, is_draining, handlers_max // 4)

    def decode_request(
        self, data: bytes, peer: tuple[str, int], forwarded: ForwardedRequest | None = None
    ) -> RpcRequest:
        """Authenticate and decode a request frame. A forwarded request is already authenticated.

        Raises RequestRefusedError or DecodeError.
        """
        if len(data) > MAX_INLINE_BYTES:
            hand_off_dispatcher()
        frame = decode_frame(data, is_request=True)
        if not is_supported(frame.version):
            self.unsupported_clients.record(frame.version, peer[0])
            raise RequestRefusedError(OLD_VERSION, describe_unsupported(frame.version), self._framer.bad_version(frame))
        identity = self._authenticate(frame, peer, forwarded)
        frame.sender_uid = identity.stated_uid
        record = self.published.decoder.decode(frame.msg_type, frame.body, frame.version)
        if record is not None:
            sanitize_record(record)
            record = host_ids.to_cluster(record, host_ids.view_of(identity))
        if forwarded is None or forwarded.is_local:
            peer = routable_client_host(peer[0], self.env.config), peer[1]
        rpc_request = RpcRequest(frame, identity, record, peer, data)
        if forwarded is not None:
            rpc_request.request_id, rpc_request.is_forwarded = forwarded.request_id, not forwarded.is_local
            rpc_request.may_forward, rpc_request.is_retry = forwarded.may_forward, forwarded.is_retry
            rpc_request.is_from_http = forwarded.is_local and not forwarded.is_from_gateway
            rpc_request.is_from_outside = forwarded.is_local or forwarded.is_from_outside
        else:
            rpc_request.request_id = credential_id(frame) or (self._request_ids.next() if self._request_ids else "")
        return rpc_request

    def _authenticate(self, frame: Frame, peer: tuple[str, int], forwarded: ForwardedRequest | None) -> Identity:
        """Verify a request's credential, unless it was forwarded, and return the sender's identity.

        Raises RequestRefusedError with an authentication or access error as the reply.
        """
        try:
            if forwarded is None:
                return self._authority.identify(frame, self._clock.time(), peer[0])
            identity = get_forwarded_identity(
                frame, forwarded.uid, forwarded.gid, forwarded.user_name, forwarded.origin
            )
            return self._authority.check_user_name(identity)
        except UserNameConflict as error:
            text = ReturnCodeText(return_code=Errno.ESLURMD_UID_NOT_FOUND, err_msg=str(error))
            head, body = self._framer.reply(frame, MessageType.RESPONSE_SLURM_RC_MSG, text)
            raise RequestRefusedError(type(error).__name__, str(error), (head, bytes(body))) from error
        except CredentialError as error:
            is_denied = isinstance(error, AccessDenied)
            code = Errno.ESLURM_ACCESS_DENIED if is_denied else Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR
            reply = self._framer.return_code(frame, code)
            raise RequestRefusedError(type(error).__name__, str(error), reply) from error

    def admit(self, incoming: IncomingRequest, rpc_request: RpcRequest) -> bool:
        """Apply the sender's rate limit and quota of connection handlers and request memory.

        Return False if the request was queued to wait for a handler. Raises RequestRefusedError.
        """
        frame, uid = rpc_request.frame, rpc_request.identity.uid
        if self._is_exempt(uid):
            return True
        # A forwarded request was charged by the controller or the HTTP server that received it.
        code = backoff_code(frame.msg_type, frame.version) if incoming.forwarded is None else None
        if code is not None and not self.take_token(uid, rpc_request.name, rpc_request.peer[0]):
            raise RequestRefusedError(RATE_LIMITED, rpc_request.name, self._framer.return_code(frame, code))
        try:
            return self.shares.enter(incoming, rpc_request)
        except Overloaded as error:
            raise RequestRefusedError("overloaded", str(error), self.error_reply(rpc_request, error)) from error

    def take_token(self, uid: int, request: str, peer: str) -> bool:
        """Charge a request to its user's rate limit, and return whether it may proceed."""
        config = self.env.config
        if not config.rl_enable or self._is_exempt(uid):
            return True
        return self._rate_limiter.take(uid, config, self._clock.monotonic(), request, peer)

    def _is_exempt(self, uid: int) -> bool:
        """Return whether a user is a superuser, and so exempt from RPC rate limits and per-user quotas."""
        cluster = self.published.known_cluster
        return uid == 0 if cluster is None else is_super_user(cluster, uid)

    def handle_request(
        self, rpc_request: RpcRequest, system: SystemPort[object]
    ) -> ManagerCoroutine[ReplyFrame | None]:
        """Serve or forward an authenticated request, and return its reply or None to close without one.

        Raises OtpError if a manager is gone, StorageError if a script cannot be read, and NotLeaderError if the request
        was forwarded here and this controller is not the leader either.
        """
        deadline_s = self._clock.monotonic() + self.env.config.message_timeout
        maybe_executed = False
        while True:
            if not self._can_serve_locally(rpc_request):
                if self._forwarder is None or not rpc_request.may_forward:
                    raise NotLeaderError(maybe_executed)
                response = self._forward(rpc_request, self._forwarder, system, maybe_executed)
                if response is not None:
                    return response.parts
            try:
                return (yield from self._handle_locally(rpc_request, system))
            except LeadershipLostError as lost:  # The next leader deduplicates by request ID.
                maybe_executed = maybe_executed or lost.unavailable.reason is RejectReason.LEADERSHIP_LOST
                if self._clock.monotonic() > deadline_s:
                    return (
                        None
                        if maybe_executed
                        else self._framer.return_code(rpc_request.frame, _errno_of(lost.unavailable))
                    )
                cooperative_sleep(self._clock, RESTART_POLL_S)

    def _can_serve_locally(self, rpc_request: RpcRequest) -> bool:
        """Return whether this controller serves the request itself instead of forwarding it to the leader."""
        if self._forwarder is None or self.published.is_active_leader:
            return True
        return routing.can_serve_on_follower(
            rpc_request.frame.msg_type, self._route(rpc_request), self.published.cluster
        )

    def _route(self, rpc_request: RpcRequest) -> ServedBy:
        """Return which kind of controller must serve a request, given how fresh the local state is."""
        cluster = self.published.cluster
        return routing.route_for(
            rpc_request.frame.msg_type, rpc_request.record, cluster, is_stale=self._is_replica_stale()
        )

    def _is_replica_stale(self) -> bool:
        """Return whether this controller's copy of the cluster state may be too old to serve reads."""
        return self._clock.monotonic() >= self.published.recent_until_s

    def may_be_outdated(self, rpc_request: RpcRequest) -> bool:
        """Return whether this is a write that may have waited while this controller was stalled."""
        return self._is_replica_stale() and lookup_rpc(rpc_request.frame.msg_type).served_by is ServedBy.LEADER

    def _forward(
        self, rpc_request: RpcRequest, forwarder: Forwarder, system: SystemPort[object], maybe_executed: bool
    ) -> ForwardedResponse | None:
        """Forward a request and return the leader's response, or None if this controller became the leader."""
        identity = rpc_request.identity
        request = ForwardedRequest(
            rpc_request.request_id, rpc_request.data, identity.uid, identity.gid, rpc_request.peer,
            is_retry=rpc_request.is_retry, user_name=identity.name, origin=identity.origin,
            is_from_outside=rpc_request.is_from_outside,
        )  # fmt: skip
        hand_off_dispatcher()
        with self.pool.blocking(system):
            try:
                return forwarder.forward(request, allow_relay=not rpc_request.is_forwarded)
            except NoLeaderError as error:
                log.warning(
                    "cannot forward the request: there is no active leader", message=rpc_request.name, uid=identity.uid
                )
                # Send the client to the next controller only if the request cannot have taken effect, or it would be
                # executed twice.
                if (maybe_executed or error.maybe_executed) and lookup_rpc(
                    rpc_request.frame.msg_type
                ).served_by is ServedBy.LEADER:
                    return ForwardedResponse(True)
                return ForwardedResponse(True, self._framer.return_code(rpc_request.frame, replies.STANDBY))
            except RequestTooLargeError:  # A 22.05 client would retry the second controller forever.
                return ForwardedResponse(
                    True, self._framer.return_code(rpc_request.frame, errno_of_unavailable("TOO_LARGE"))
                )

    def _read_barrier(self, rpc_request: RpcRequest, system: SystemPort[object]) -> ManagerCoroutine[None]:
        """Before a read that must be current, confirm leadership and wait until the commit index is applied.

        Raises LeadershipLostError, `Overloaded` or OtpError.
        """
        if self._forwarder is not None and self._route(rpc_request) is ServedBy.CONFIRMED_LEADER:
            yield from self._confirm_leadership(system)

    def _confirm_leadership(self, system: SystemPort[object]) -> ManagerCoroutine[int]:
        """Confirm leadership, wait a limited time for the commit index to be applied, and return that index."""
        with self.pool.blocking(system):
            confirmation = yield from call_manager(CONFIRMING_MANAGER, m.ConfirmLeadership(), system, self._clock)
            if isinstance(confirmation, Reject) and confirmation.reason is RejectReason.BUSY:
                raise Overloaded(CONFIRMING_MANAGER, len(self.admission))
            if isinstance(confirmation, Reject):
                raise LeadershipLostError(m.Unavailable(RejectReason.NOT_LEADER, confirmation.detail))
            deadline_s = self._clock.monotonic() + CALL_TIMEOUT_S
            while self.published.cluster_index < confirmation.index and self._clock.monotonic() < deadline_s:
                cooperative_sleep(self._clock, APPLIED_POLL_S)
        return int(confirmation.index)

    def _renew_leases(
        self, rpc_request: RpcRequest, request: leases.LeaseRequest, system: SystemPort[object]
    ) -> ManagerCoroutine[ReplyFrame]:
        """Serve a node's request for the leases of its fenced runs, which needs no log entry."""
        index = 0 if self._forwarder is None else (yield from self._confirm_leadership(system))
        with self.pool.blocking(system):
            reply = yield from call_manager(JOB_MANAGER, m.RenewLeases(request, index), system, self._clock)
        if reply is None:
            return self._framer.return_code(rpc_request.frame, errno.EAGAIN)
        return self._framer.reply(rpc_request.frame, *encode_node_reply(request, reply))

    def _handle_locally(
        self, rpc_request: RpcRequest, system: SystemPort[object]
    ) -> ManagerCoroutine[ReplyFrame | None]:
        """Serve a request on this controller, and return its reply or None to close without one."""
        yield from self._read_barrier(rpc_request, system)
        frame, spec = rpc_request.frame, lookup_rpc(rpc_request.frame.msg_type)
        uses_replica = not spec.is_fast and is_listing(rpc_request) and self.env.read_replica.is_available()
        if not (spec.is_fast or uses_replica):
            hand_off_dispatcher()
        context = self._request_context(rpc_request)
        if isinstance(
            previous_reply := get_cached_reply(context.cluster, rpc_request.request_id), Submitted | StepCreated
        ):
            # Do not validate a duplicate: its own job may have used up a limit.
            return (yield from self._reply_to_command(previous_reply, rpc_request, context, system))
        early = self._intercept(rpc_request, context, system)
        if uses_replica and early is None:
            with self.pool.blocking(system):
                listing = yield from serve_from_replica(self.env.read_replica, rpc_request, context, self._framer)
            if listing is not None:
                return listing
            hand_off_dispatcher()
        call = early or self._translate(rpc_request, spec, context, system)
        if isinstance(call, RetainedJobQuery):
            hand_off_dispatcher()
            with self.pool.blocking(system):
                call = answer_from_history(call, context, self.env.accounts)
        if isinstance(call, LookAtOwnDirectory):
            with self._waiting(system):
                found = look_here(call.look, context.uid)
            call = replies.rc_response(found) if isinstance(found, int) else encode_reply(found)
        if isinstance(call, AwaitJob):
            with self._waiting(system):
                has_waited = self._job_waits.wait(call, context.uid)
            context = self._request_context(rpc_request)
            call = waits.build_reply(call, context) if has_waited else replies.rc_response(errno.EBUSY)
        if isinstance(call, _FINAL_REPLIES):
            return self._encode_reply(call, rpc_request, context)
        if isinstance(call, leases.LeaseRequest):
            return (yield from self._renew_leases(rpc_request, call, system))
        if isinstance(call, tuple) and not isinstance(call, ManagerCall):
            if isinstance(call[1], WillRunResponse):
                call[1].job_submit_user_msg = rpc_request.message or call[1].job_submit_user_msg
            # A request that has waited through a change of keys must not turn the old key into a new token.
            if isinstance(call[1], TokenResponse) and not (
                rpc_request.is_from_http or self._authority.is_key_still_accepted(frame)
            ):
                return self._framer.return_code(frame, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)
            return self._reply_to_host(frame, call, context)
        if isinstance(call, AdminRequest):
            hand_off_dispatcher()
            self._audit(call, context, system)
            return self._framer.reply(
                frame, *replies.to_wire(spec.form, self.env.control.handle_admin_request(call), context)
            )
        return (yield from self._execute_command(call, rpc_request, context, system))

    def _intercept(
        self, rpc_request: RpcRequest, context: Context, system: SystemPort[object]
    ) -> handler_results.RpcResponse | Rejected | None:
        """Return an early response, or None if the request should be processed normally.

        This covers requests that are unauthorized, belong to another cluster or to a node's stepmgr, or are rejected by
        a job submit plugin.
        """
        msg_type = rpc_request.frame.msg_type
        if (rejection := authorize_rpc(msg_type, context)) is not None:
            return rejection
        if context.cluster.federation and (redirect := reroute_request(msg_type, rpc_request.record, context)):
            return redirect
        if redirect := reroute_to_stepmgr(msg_type, rpc_request.record, context):
            return redirect
        if (manager := stepmgr_to_forward_to(msg_type, rpc_request.record, context)) is not None:
            hand_off_dispatcher()
            with self.pool.blocking(system):
                return proxy_to_stepmgr(manager, msg_type, rpc_request.record, context.version, self.env)
        submit_result = self._run_submit_plugins(rpc_request, context, system)
        if submit_result.code:
            text = ReturnCodeText(return_code=submit_result.code & 0xFFFFFFFF, err_msg=submit_result.message)
            return MessageType.RESPONSE_SLURM_RC_MSG, text
        return None

    def _translate(
        self, rpc_request: RpcRequest, request: RpcSpec, context: Context, system: SystemPort[object]
    ) -> handler_results.RpcResponse | handler_results.Action:
        """Translate a request into a response or a command, then apply the site's burst buffer script."""
        if isinstance(request.handler, RejectingHandler):
            self.count_refusal("not_served")
            log.warning("unsupported request type refused", message=rpc_request.name, uid=rpc_request.identity.uid)
        if request.stores_blobs:
            self.admission.check("jobs", context.uid)
        call = request.handler(rpc_request.record, context)
        if context.caller_name and isinstance(call, handler_results.ManagerCall):
            call = owner.check_targets(call.command, context) or call
        if context.cluster.settings.buffers is not None and needs_burst_buffer_script(rpc_request.record, call):
            hand_off_dispatcher()
            with self.pool.blocking(system):
                call = self._buffer_script.intercept(rpc_request.record, call, context) or call
        if isinstance(call, ManagerCall) and isinstance(call.command, SubmitJob):
            bound = self._directories.bind(call.command, rpc_request, context, partial(self._waiting, system))
            return bound if isinstance(bound, Rejected) else call._replace(command=bound)
        if isinstance(call, ManagerCall) and isinstance(call.command, DrainNodes) and call.command.reboots:
            with self._waiting(system):
                return check_reboot(self.env, call.command) or call
        return call

    def _waiting(self, system: SystemPort[object]) -> AbstractContextManager[object]:
        """Leave the dispatcher thread, and return the context in which a handler waits for another host or process."""
        hand_off_dispatcher()
        return self.pool.blocking(system)

    def _execute_command(
        self, call: ManagerCall, rpc_request: RpcRequest, context: Context, system: SystemPort[object]
    ) -> ManagerCoroutine[ReplyFrame | None]:
        """Have a manager actor commit a client's command, and encode the outcome as the client's reply.

        Return None if the message gets no reply. Raises LeadershipLostError or `Overloaded`.
        """
        frame, spec, command = rpc_request.frame, lookup_rpc(rpc_request.frame.msg_type), call.command
        if rpc_request.request_id:
            command = msgspec.structs.replace(command, request_id=rpc_request.request_id)
        if type(command) in ACTIONS:
            command = msgspec.structs.replace(command, origin=rpc_request.peer[0])
        rpc_request.job_id = getattr(getattr(command, "target", command), "job_id", 0)
        if spec.form is ResponseForm.NONE:
            await_process(call.manager, system, self._clock)
            mailbox_depth.check_not_overloaded(system, call.manager)
            system.cast(call.manager, m.Request(command))
            return self._framer.return_code(frame, 0) if frame.version >= Version.V24_05 else None
        with self.pool.blocking(system), self.admission.admit(call.manager, context.uid):
            reply = yield from call_manager(call.manager, m.Request(command), system, self._clock)
        if isinstance(reply, m.Unavailable):
            if self._forwarder is not None and reply.reason in routing.LEADER_CHANGE_REASONS:
                raise LeadershipLostError(reply)
            if reply.reason is RejectReason.BUSY:
                raise Overloaded(call.manager, len(self.admission))
            return self._framer.return_code(frame, _errno_of(reply))
        if isinstance(reply, Submitted) and isinstance(command, SubmitJob):
            found = command.spec.directory_nodes
            if found is not None and len(found.own) < len(context.cluster.nodes):
                system.cast(DIRECTORY_CHECKER, m.CheckDirectories())
            if context.cluster.settings.has_lab_defaults:
                rpc_request.warnings += tuple(partition_limit_warnings(context.cluster, command, reply.job_id))
            if context.cluster.settings.fair_sharing:
                rpc_request.warnings += tuple(submission_warnings(context.cluster, rpc_request.record, command))
            if context.cluster.settings.architecture_features:
                rpc_request.warnings += tuple(architecture_warnings(context.cluster, command))
            if command.spec.tres_per_job:
                rpc_request.warnings += tuple(several_nodes_warnings(context.cluster, command))
        return (yield from self._reply_to_command(reply, rpc_request, context, system))

    def _reply_to_command(
        self, reply: Any, rpc_request: RpcRequest, context: Context, system: SystemPort[object]
    ) -> ManagerCoroutine[ReplyFrame]:
        """Build the client's reply frame from the state machine's reply to its command."""
        frame, spec = rpc_request.frame, lookup_rpc(rpc_request.frame.msg_type)
        if isinstance(reply, Submitted):
            rpc_request.job_id = reply.job_id
        if isinstance(reply, StepCreated):  # The step's layout is only in the latest state.
            return self._framer.reply(
                frame, *steps.build_create_response(reply, self._request_context(rpc_request), rpc_request.record)
            )
        if isinstance(reply, Submitted) and spec.form is ResponseForm.ALLOCATION:
            return (yield from self._allocation_reply(rpc_request, system))
        if isinstance(reply, Submitted) and (message := rpc_request.message):
            reply = Submitted(reply.job_id, message)
        return self._encode_reply(reply, rpc_request, context)

    def _encode_reply(self, reply: Any, rpc_request: RpcRequest, context: Context) -> ReplyFrame:
        """Encode a command's result or rejection as the Slurm reply that the request's type expects.

        The reply to a job update includes any message from the job submit plugins.
        """
        frame = rpc_request.frame
        response = replies.to_wire(lookup_rpc(frame.msg_type).form, reply, context, rpc_request.record)
        if frame.msg_type == MessageType.REQUEST_UPDATE_JOB and rpc_request.message:
            response = replies.add_plugin_message(response, rpc_request.message)
        return self._framer.reply(frame, *response)

    def _reply_to_host(self, request: Frame, response: handler_results.RpcResponse, context: Context) -> ReplyFrame:
        """Encode a response that may name users, with the ids of the client's host."""
        msg_type, body = response
        if context.host_view.differs and msg_type in host_ids.ENCODED_REPLIES:
            hand_off_dispatcher()
        return self._framer.reply(
            request, msg_type, host_ids.reply_to_host(msg_type, body, request.version, context.host_view)
        )

    def _allocation_reply(self, rpc_request: RpcRequest, system: SystemPort[object]) -> ManagerCoroutine[ReplyFrame]:
        """Build the reply to srun or salloc for a new job. An immediate job that did not start is withdrawn."""
        self._await_decision(rpc_request.job_id, system)
        context = self._request_context(rpc_request)
        if (cancel := allocations.cancel_if_immediate(rpc_request.job_id, context)) is not None:
            with self.pool.blocking(system):
                yield from call_manager(handler_results.JOB_MANAGER, m.Request(cancel), system, self._clock)
            code = allocations.immediate_error(context.cluster.jobs[rpc_request.job_id])
            return self._framer.return_code(rpc_request.frame, code)
        return self._reply_to_host(
            rpc_request.frame, allocations.initial_response(rpc_request.job_id, context, rpc_request.message), context
        )

    def _audit(self, admin_request: AdminRequest, context: Context, system: SystemPort[object]) -> None:
        """Record an administrative request in the audit trail, which only the active leader can do."""
        if isinstance(admin_request, Notify | ReadAccounts):
            return
        if self.env.accounts is not None and self.published.is_active_leader:
            name, details = type(admin_request).__name__, msgspec.structs.asdict(admin_request)
            command = AuditAdminRequest(context.uid, name, details, now_s=context.now_s, origin=context.peer[0])
            system.cast(CONFIRMING_MANAGER, m.Request(command))

    def _await_decision(self, job_id: int, system: SystemPort[object]) -> None:
        """Wait briefly for the scheduler's first decision on a new job."""
        deadline_s = self._clock.monotonic() + SCHEDULER_WAIT_S
        with self.pool.blocking(system):
            while not allocations.is_evaluated(self.published.cluster.jobs.get(job_id)):
                if self._clock.monotonic() > deadline_s:
                    break
                cooperative_sleep(self._clock, APPLIED_POLL_S)

    def _run_submit_plugins(
        self, rpc_request: RpcRequest, context: Context, system: SystemPort[object]
    ) -> PluginResult:
        """Run the job submit plugins on a submission, will-run test, job update or crontab, once per request."""
        # No plugin has seen it yet, but one may have been configured since.
        if rpc_request.submit_result is None or rpc_request.submit_result is _NO_PLUGIN_RESULT:
            submit_result, messages = _NO_PLUGIN_RESULT, []
            for component, (record, job) in enumerate(
                plugin_targets(rpc_request.frame.msg_type, rpc_request.record, context)
            ):
                hand_off_dispatcher()
                with self.pool.blocking(system):
                    submit_result = self.submit_plugins.run(
                        record, job, context, component if is_het_request(rpc_request.record) else None
                    )
                if submit_result.failure is not None:
                    self.env.failures.report("job submit plugins", submit_result.failure)
                messages.append(submit_result.message)
                if submit_result.code:
                    break
            rpc_request.submit_result = (
                PluginResult(submit_result.code, join_plugin_messages(rpc_request.record, messages))
                if any(messages)
                else submit_result
            )
        return rpc_request.submit_result

    def error_reply(self, rpc_request: RpcRequest, error: Exception) -> ReplyFrame | None:
        """Return the reply for an overload, manager or storage error, or None to close without one."""
        match error:
            case Overloaded() if lookup_rpc(rpc_request.frame.msg_type).form in (
                ResponseForm.CLOSE_IF_BUSY,
                ResponseForm.NONE,
            ):
                return None
            case Overloaded() if (
                rpc_request.is_retry and lookup_rpc(rpc_request.frame.msg_type).served_by is ServedBy.LEADER
            ):
                return None
            case Overloaded():
                code: int = _retry_errno(rpc_request.frame.version)
            case StorageFullError():
                code = errno.ENOSPC
            case StorageError():
                code = Errno.ESLURM_WRITING_TO_FILE
            case _:
                code = Errno.SLURM_COMMUNICATIONS_SEND_ERROR
        return self._framer.return_code(rpc_request.frame, code)

    def count_request(self, rpc_request: RpcRequest, duration_s: float) -> None:
        """Record a served request in the RPC statistics."""
        self.env.counters.count_request(rpc_request.frame.msg_type, rpc_request.identity.uid, int(duration_s * 1e6))

    def count_refusal(self, kind: str) -> None:
        """Count a refused request by reason."""
        self.refused[kind] = self.refused.get(kind, 0) + 1

    def _request_context(self, rpc_request: RpcRequest) -> Context:
        """Build a request's handler context from the latest cluster state, with the client's JWT if any."""
        context = self.make_context(rpc_request.identity, rpc_request.frame.version, rpc_request.peer)
        if (auth := rpc_request.frame.auth) is not None and auth.plugin_id == AUTH_PLUGIN_JWT:
            context.token = auth.token
        context.accepts_job_export = rpc_request.is_from_http
        return context

    def make_context(self, identity: Identity, version: int, peer: tuple[str, int]) -> Context:
        """Build the view of the current state and services with which a user's request is handled."""
        store = self.env.store
        return Context(
            cluster=self.published.cluster,
            version=version,
            uid=identity.uid,
            gid=identity.gid,
            caller_name=identity.name,
            origin=identity.origin,
            host_view=host_ids.view_of(identity),
            client_identity=identity.token_identity if self.env.config.use_client_ids else None,
            sibling_status=self.published.contacts,
            now_s=int(self._clock.time()),
            config=self.env.config,
            config_files=self.env.config_files,
            members=self.published.members,
            consensus=self.published.consensus,
            sackds=self.env.sackds,
            gpu_samples=self.env.gpu_samples,
            loads=self.published.loads.get,
            read_blob=store.blobs.get,
            prepare_blobs=store.blobs.find_new,
            counters=self.env.counters,
            response_cache=self.published.response_cache,
            pending_reasons=self.published.verdicts,
            started_s=self.env.started_s,
            peer=peer,
            authority=self._authority,
            accounting_queue_size=self._accounting_backlog,
        )

    def _accounting_backlog(self) -> int:
        """Return the number of accounting events queued for an external daemon or database."""
        return self.env.accounts.backlog() if self.env.accounts else 0


def _retry_errno(version: int) -> int:
    """Return the error that makes clients retry: libslurm from 23.02 on, or older sbatch, salloc and srun."""
    return int(Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF) if version >= Version.V23_02 else errno.EAGAIN


def _errno_of(unavailable: m.Unavailable) -> int:
    """Return the error number that tells a Slurm client why its command could not be committed."""
    return errno_of_unavailable(unavailable.reason.name)

"""How a frame becomes an answer: authenticate, decode, route, encode.

One `Service` is shared by all connection handlers; it holds no state of a request. Reads are answered here, from the
published cluster. Writes become a call to the manager that owns them, and the handler waits for the commit
(asking_managers.py).

Writes come in through the door (door.py); when too many stand there, or a manager has too many messages waiting, the
client is told to come again.
"""

from __future__ import annotations

import errno
from typing import Any

import msgspec
import structlog

from actors import backlog
from actors import messages as m
from actors.handing_over import Failing
from actors.names import JOB_MANAGER
from actors.net import routing
from actors.net.asking_managers import RESTART_POLL_S, Asking, ask, await_process, pause
from actors.net.buffer_script import BufferScript, has_a_say
from actors.net.door import Door
from actors.net.exchange import Exchange, Framer, Refusal, Reply
from actors.net.forwarding import Answer, Forwarded, Forwarder, NobodyInCharge, TooLong
from actors.net.handler_pool import HandlerPool
from actors.net.job_submit import Chain
from actors.net.listener import Arrival
from actors.net.rate_limit import RateLimiter, backoff_code
from actors.net.request_shares import RequestShares
from actors.net.step_managers import ask_manager
from actors.surroundings import Surroundings
from flurm.accounting.chronicle.deeds import ACTIONS
from flurm.bridge import calls, replies
from flurm.bridge.calls import Call
from flurm.bridge.context import Context
from flurm.bridge.federation.reroutes import rerouted
from flurm.bridge.jobs import allocations, steps
from flurm.bridge.jobs.hooked import has_parts, in_one, to_look_at
from flurm.bridge.jobs.hooks import Verdict
from flurm.bridge.jobs.managed import passed_to, sent_on
from flurm.bridge.orders import Notify, Order, ReadAccounts
from flurm.bridge.readable import make_readable
from flurm.bridge.replies import Form, errno_of_unavailable
from flurm.bridge.requests import By, Refused, Request, find, refusal
from flurm.bridge.shown.nodes import Load
from flurm.config.addresses import known_to_all
from flurm.core.answers import remembered
from flurm.core.commands import Ordered
from flurm.core.effects import Done, Rejected, StepCreated, Submitted
from flurm.core.outcome import is_super_user
from flurm.otp import Overloaded, SystemPort
from flurm.raft.effects import Reject, RejectReason
from flurm.storage.errors import StorageError, StorageFull
from flurm.threads import step_aside
from protocol.auth import CredentialError, Identity, credential_id
from protocol.auth.authority import AccessDenied, identified
from protocol.constants import AUTH_PLUGIN_JWT, MessageType
from protocol.errno import Errno
from protocol.frame import Frame, decode_frame
from protocol.messages import NodeRegistration, ReturnCodeText, WillRunResponse
from protocol.versions import Version, is_supported

CALL_TIMEOUT_S = 30.0
APPLIED_POLL_S = 0.001
LOOKED_AT_S = 2.0
"""So long whoever wants an allocation waits for the scheduler's first look before he is told that he has to wait."""
CONFIRMS = JOB_MANAGER
KEPT_FREE = 8
"""So many handlers never wait for managers: they answer reads, and tell the others that the controller is busy."""
BRIEF_BYTES = 65_536
"""A longer request takes a while to check and to decode."""
RATE_LIMITED = "rate_limited"
_NO_OBJECTION = Verdict()
_SETTLED = (Rejected, Done)

log = structlog.get_logger(__name__)


class NotInCharge(Exception):
    """Another controller has to answer this; this one has `begun`, and it may have been carried out."""

    def __init__(self, begun: bool = False) -> None:
        super().__init__()
        self.begun = begun


class LeadershipLost(Exception):
    """The command may have been committed or not: another controller leads now, or soon."""

    def __init__(self, unavailable: m.Unavailable) -> None:
        super().__init__(unavailable.reason.value)
        self.unavailable = unavailable


class Service:
    """Everything that serving a frame needs and that outlives a handler."""

    def __init__(self, env: Surroundings, *, handlers: int = 8, handlers_max: int = 64) -> None:
        self.env = env
        self.published = env.published
        self._clock = env.clock
        self.shares = RequestShares(handlers_max, env.config.max_connections, env.config.max_request_memory)
        self.pool = HandlerPool(handlers, self.shares.max_handlers)
        self._rate_limiter = RateLimiter()
        self.refused: dict[str, int] = {}
        self.answering = Failing()
        """Whether handlers live to pass on what managers have answered."""
        self.door = Door(max(handlers_max - KEPT_FREE, 1))
        self._authority = env.authority
        self._framer = Framer(env.authority, env.clock)
        self._request_ids = env.request_ids
        self._forwarder = env.forwarder
        self.hooks = Chain()
        self._buffer_script = BufferScript()

    def open(self, data: bytes, peer: tuple[str, int], forwarded: Forwarded | None = None) -> Exchange:
        """Authenticate and decode a frame; one that another controller forwards is authentic. Raises Refusal,
        DecodeError."""
        if len(data) > BRIEF_BYTES:
            step_aside()
        frame = decode_frame(data, is_request=True)
        if not is_supported(frame.version):
            raise Refusal(
                "version",
                f"Slurm protocol version {frame.version:#x} is not supported",
                self._framer.bad_version(frame),
            )
        if forwarded is not None:
            identity = identified(frame, forwarded.uid, forwarded.gid)
        else:
            identity = self._identify(frame, peer)
        frame.sender_uid = identity.uid
        record = self.published.decoder.decode(frame.msg_type, frame.body, frame.version)
        if record is not None:
            make_readable(record)
        if forwarded is None or forwarded.began_here:
            peer = known_to_all(peer[0], self.env.config), peer[1]
        exchange = Exchange(frame, identity, record, peer, data)
        if forwarded is not None:
            exchange.request_id, exchange.is_forwarded = forwarded.request_id, not forwarded.began_here
            exchange.may_pass_on, exchange.is_repeated = forwarded.may_pass_on, forwarded.is_repeated
        else:
            exchange.request_id = credential_id(frame) or (self._request_ids.next() if self._request_ids else "")
        return exchange

    def _identify(self, frame: Frame, peer: tuple[str, int]) -> Identity:
        try:
            return self._authority.identify(frame, self._clock.time(), peer[0])
        except CredentialError as error:
            is_denied = isinstance(error, AccessDenied)
            number = Errno.ESLURM_ACCESS_DENIED if is_denied else Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR
            reply = self._framer.return_code(frame, number)
            raise Refusal(type(error).__name__, str(error), reply) from error

    def admit(self, arrival: Arrival, exchange: Exchange) -> bool:
        """Apply the sender's rate limit and shares. Return False if the request was queued. Raises Refusal."""
        frame, uid = exchange.frame, exchange.identity.uid
        if self._is_exempt(uid):
            return True
        # A forwarded request was charged by the controller or the HTTP server that received it.
        code = backoff_code(frame.msg_type, frame.version) if arrival.forwarded is None else None
        if code is not None and not self.take_token(uid, exchange.name, exchange.peer[0]):
            raise Refusal(RATE_LIMITED, exchange.name, self._framer.return_code(frame, code))
        try:
            return self.shares.enter(arrival, exchange)
        except Overloaded as error:
            raise Refusal("overloaded", str(error), self.failure(exchange, error)) from error

    def take_token(self, uid: int, request: str, peer: str) -> bool:
        """Charge a request to its user's rate limit, and return whether it may proceed."""
        config = self.env.config
        if not config.rl_enable or self._is_exempt(uid):
            return True
        return self._rate_limiter.take(uid, config, self._clock.monotonic(), request, peer)

    def _is_exempt(self, uid: int) -> bool:
        cluster = self.published.known_cluster
        return uid == 0 if cluster is None else is_super_user(cluster, uid)

    def answer(self, exchange: Exchange, system: SystemPort) -> Asking[Reply | None]:
        """The reply to an authentic request; None to close without one.

        Raises OtpError when a manager is gone, StorageError when a script cannot be read, NotInCharge where
        another controller has forwarded the request and this one does not lead either.
        """
        deadline_s = self._clock.monotonic() + self.env.config.message_timeout
        begun = False
        while True:
            if not self._is_mine(exchange):
                if self._forwarder is None or not exchange.may_pass_on:
                    raise NotInCharge(begun)
                answer = self._forward(exchange, self._forwarder, system, begun)
                if answer is not None:
                    return answer.parts
            try:
                return (yield from self._answer_here(exchange, system))
            except LeadershipLost as lost:  # whoever leads next knows by the request's id what has become of it
                begun = begun or lost.unavailable.reason is RejectReason.LEADERSHIP_LOST
                if self._clock.monotonic() > deadline_s:
                    return None if begun else self._framer.return_code(exchange.frame, _errno_of(lost.unavailable))
                pause(self._clock, RESTART_POLL_S)

    def _is_mine(self, exchange: Exchange) -> bool:
        """Whether this controller answers: the one in charge answers everything, the others what they know as well."""
        if self._forwarder is None or self.published.in_charge:
            return True
        return routing.is_known_here(exchange.frame.msg_type, self._by_whom(exchange), self.published.cluster)

    def _by_whom(self, exchange: Exchange) -> By:
        cluster = self.published.cluster
        return routing.by_whom(exchange.frame.msg_type, exchange.record, cluster, is_late=self._is_late())

    def _is_late(self) -> bool:
        return self._clock.monotonic() >= self.published.recent_until_s

    def may_be_outdated(self, exchange: Exchange) -> bool:
        """Whether this is a change that may have waited while this controller stood still, and the others went on."""
        return self._is_late() and find(exchange.frame.msg_type).by is By.IN_CHARGE

    def _forward(self, exchange: Exchange, forwarder: Forwarder, system: SystemPort, begun: bool) -> Answer | None:
        """The answer of the controller in charge; None where this one has come to be it.

        Where nobody is, a client is told to ask the next controller only if nothing can have come of its request yet:
        the next one would carry it out again.
        """
        identity = exchange.identity
        request = Forwarded(
            exchange.request_id, exchange.data, identity.uid, identity.gid, exchange.peer,
            is_repeated=exchange.is_repeated,
        )  # fmt: skip
        step_aside()
        with self.pool.waiting(system):
            try:
                return forwarder.ask(request, through_others=not exchange.is_forwarded)
            except NobodyInCharge as error:
                log.warning(
                    "cannot forward the request: there is no active leader", message=exchange.name, uid=identity.uid
                )
                if (begun or error.begun) and find(exchange.frame.msg_type).by is By.IN_CHARGE:
                    return Answer(True)
                return Answer(True, self._framer.return_code(exchange.frame, replies.STANDBY))
            except TooLong:  # clients of 22.05 would ask the second controller again and again
                return Answer(True, self._framer.return_code(exchange.frame, errno_of_unavailable("TOO_LARGE")))

    def _confirm(self, exchange: Exchange, system: SystemPort) -> Asking[None]:
        """Before a read that must be current: make sure that this controller still leads, and has applied all that was
        committed when it was asked. Raises LeadershipLost, Overloaded, OtpError."""
        if self._forwarder is None or self._by_whom(exchange) is not By.SURE:
            return
        with self.pool.waiting(system):
            sure = yield from ask(CONFIRMS, m.Confirm(), system, self._clock)
            if isinstance(sure, Reject) and sure.reason is RejectReason.BUSY:
                raise Overloaded(CONFIRMS, len(self.door))
            if isinstance(sure, Reject):
                raise LeadershipLost(m.Unavailable(RejectReason.NOT_LEADER, sure.detail))
            deadline_s = self._clock.monotonic() + CALL_TIMEOUT_S
            while self.published.cluster_index < sure.index and self._clock.monotonic() < deadline_s:
                pause(self._clock, APPLIED_POLL_S)

    def _answer_here(self, exchange: Exchange, system: SystemPort) -> Asking[Reply | None]:
        yield from self._confirm(exchange, system)
        frame, record, request = exchange.frame, exchange.record, find(exchange.frame.msg_type)
        if not request.is_brief:
            step_aside()
        context = self._context(exchange)
        if isinstance(made := remembered(context.cluster, exchange.request_id), Submitted | StepCreated):
            return (yield from self._told(made, exchange, context, system))  # a limit may be reached by that very job
        call = self._objection(exchange, context, system) or self._mapped(exchange, request, context, system)
        if isinstance(call, _SETTLED):
            return self._worded(call, exchange, context)
        if isinstance(call, tuple) and not isinstance(call, Call):
            if isinstance(call[1], WillRunResponse):
                call[1].job_submit_user_msg = exchange.message or call[1].job_submit_user_msg
            return self._framer.reply(frame, *call)
        if isinstance(record, NodeRegistration):
            watts = record.energy.current_watts, record.energy.ave_watts
            self.published.loads[record.node_name or ""] = Load(record.cpu_load, record.free_mem, *watts)
        if isinstance(call, Order):
            step_aside()
            self._leave_trace(call, context, system)
            return self._framer.reply(frame, *replies.to_wire(request.form, self.env.control.carry_out(call), context))
        return (yield from self._have_carried_out(call, exchange, context, system))

    def _objection(self, exchange: Exchange, context: Context, system: SystemPort) -> calls.Answer | Rejected | None:
        """What comes of a request that its sender may not make, that is another cluster's or a node's, or that job
        submit plugins refuse."""
        msg_type = exchange.frame.msg_type
        if (refused := refusal(msg_type, context)) is not None:
            return refused
        if context.cluster.federation and (elsewhere := rerouted(msg_type, exchange.record, context)):
            return elsewhere
        if elsewhere := sent_on(msg_type, exchange.record, context):
            return elsewhere
        if (manager := passed_to(msg_type, exchange.record, context)) is not None:
            step_aside()
            with self.pool.waiting(system):
                return ask_manager(manager, msg_type, exchange.record, context.version, self.env)
        verdict = self._asked_hooks(exchange, context, system)
        if verdict.code:
            text = ReturnCodeText(return_code=verdict.code & 0xFFFFFFFF, err_msg=verdict.message)
            return MessageType.RESPONSE_SLURM_RC_MSG, text
        return None

    def _mapped(
        self, exchange: Exchange, request: Request, context: Context, system: SystemPort
    ) -> calls.Answer | calls.Mapped:
        """What the bridge makes of a request, and after it the site's script for burst buffers."""
        if isinstance(request.function, Refused):
            self.count_refusal("not_served")
            log.warning("unsupported request type refused", message=exchange.name, uid=exchange.identity.uid)
        if request.stores:
            self.door.check("jobs", context.uid)
        call = request.function(exchange.record, context)
        if context.cluster.settings.buffers is not None and has_a_say(exchange.record, call):
            step_aside()
            with self.pool.waiting(system):
                call = self._buffer_script.ask(exchange.record, call, context) or call
        return call

    def _have_carried_out(
        self, call: Call, exchange: Exchange, context: Context, system: SystemPort
    ) -> Asking[Reply | None]:
        """Give a command to its manager, and make the reply of what has come of it."""
        frame, request, command = exchange.frame, find(exchange.frame.msg_type), call.command
        if exchange.request_id:
            command = msgspec.structs.replace(command, request_id=exchange.request_id)
        if type(command) in ACTIONS:
            command = msgspec.structs.replace(command, origin=exchange.peer[0])
        exchange.job_id = getattr(getattr(command, "target", command), "job_id", 0)
        if request.form is Form.NONE:
            await_process(call.manager, system, self._clock)
            backlog.check(system, call.manager)
            system.cast(call.manager, m.Request(command))
            return self._framer.return_code(frame, 0) if frame.version >= Version.V24_05 else None
        with self.pool.waiting(system), self.door.admitted(call.manager, context.uid):
            reply = yield from ask(call.manager, m.Request(command), system, self._clock)
        if isinstance(reply, m.Unavailable):
            if self._forwarder is not None and reply.reason in routing.LEADERSHIP:
                raise LeadershipLost(reply)
            if reply.reason is RejectReason.BUSY:
                raise Overloaded(call.manager, len(self.door))
            return self._framer.return_code(frame, _errno_of(reply))
        return (yield from self._told(reply, exchange, context, system))

    def _told(self, reply: Any, exchange: Exchange, context: Context, system: SystemPort) -> Asking[Reply]:
        """What a client hears of the reply to his command."""
        frame, request = exchange.frame, find(exchange.frame.msg_type)
        if isinstance(reply, Submitted):
            exchange.job_id = reply.job_id
        if isinstance(reply, StepCreated):  # its place stands in the state as it is now
            return self._framer.reply(frame, *steps.created(reply, self._context(exchange), exchange.record))
        if isinstance(reply, Submitted) and request.form is Form.ALLOCATION:
            return (yield from self._allocation(exchange, system))
        if isinstance(reply, Submitted) and exchange.message:
            reply = Submitted(reply.job_id, exchange.message)
        return self._worded(reply, exchange, context)

    def _worded(self, reply: Any, exchange: Exchange, context: Context) -> Reply:
        frame = exchange.frame
        answer = replies.to_wire(find(frame.msg_type).form, reply, context, exchange.record)
        if exchange.message and frame.msg_type == MessageType.REQUEST_UPDATE_JOB:
            answer = replies.with_words(answer, exchange.message)
        return self._framer.reply(frame, *answer)

    def _allocation(self, exchange: Exchange, system: SystemPort) -> Asking[Reply]:
        """What srun and salloc hear of a job that they have just submitted."""
        self._await_decision(exchange.job_id, system)
        context = self._context(exchange)
        if (withdrawn := allocations.withdrawal(exchange.job_id, context)) is not None:
            with self.pool.waiting(system):
                yield from ask(calls.JOB_MANAGER, m.Request(withdrawn), system, self._clock)
            why = allocations.why_not_at_once(context.cluster.jobs[exchange.job_id])
            return self._framer.return_code(exchange.frame, why)
        return self._framer.reply(exchange.frame, *allocations.answer(exchange.job_id, context, exchange.message))

    def _leave_trace(self, order: Order, context: Context, system: SystemPort) -> None:
        """Have an order stand in the audit trail; that takes the controller in charge."""
        if isinstance(order, Notify | ReadAccounts):
            return
        if self.env.accounts is not None and self.published.in_charge:
            name, details = type(order).__name__, msgspec.structs.asdict(order)
            told = Ordered(context.uid, name, details, now_s=context.now_s, origin=context.peer[0])
            system.cast(CONFIRMS, m.Request(told))

    def _await_decision(self, job_id: int, system: SystemPort) -> None:
        """Wait until the scheduler has looked at a new job, for a moment."""
        deadline_s = self._clock.monotonic() + LOOKED_AT_S
        with self.pool.waiting(system):
            while not allocations.is_decided(self.published.cluster.jobs.get(job_id)):
                if self._clock.monotonic() > deadline_s:
                    break
                pause(self._clock, APPLIED_POLL_S)

    def _asked_hooks(self, exchange: Exchange, context: Context, system: SystemPort) -> Verdict:
        """What job submit plugins say of a submission, a test of one, a change of a job, or the jobs of a crontab."""
        if exchange.verdict is None or exchange.verdict is _NO_OBJECTION:  # then none has looked: there may be some now
            verdict, said = _NO_OBJECTION, []
            for part, (record, job) in enumerate(to_look_at(exchange.frame.msg_type, exchange.record, context)):
                step_aside()
                with self.pool.waiting(system):
                    verdict = self.hooks.look(record, job, context, part if has_parts(exchange.record) else None)
                if verdict.failure is not None:
                    self.env.failures.tell("job submit plugins", verdict.failure)
                said.append(verdict.message)
                if verdict.code:
                    break
            exchange.verdict = Verdict(verdict.code, in_one(exchange.record, said)) if any(said) else verdict
        return exchange.verdict

    def failure(self, exchange: Exchange, error: Exception) -> Reply | None:
        """What a client is told when a manager did not answer, or a script cannot be read; None for a silent
        close."""
        match error:
            case Overloaded() if find(exchange.frame.msg_type).form in (Form.UNLESS_BUSY, Form.NONE):
                return None
            case Overloaded() if exchange.is_repeated and find(exchange.frame.msg_type).by is By.IN_CHARGE:
                return None
            case Overloaded():
                code: int = _come_again(exchange.frame.version)
            case StorageFull():
                code = errno.ENOSPC
            case StorageError():
                code = Errno.ESLURM_WRITING_TO_FILE
            case _:
                code = Errno.SLURM_COMMUNICATIONS_SEND_ERROR
        return self._framer.return_code(exchange.frame, code)

    def count(self, exchange: Exchange, duration_s: float) -> None:
        """Note a served request."""
        self.env.counters.count_request(exchange.frame.msg_type, exchange.identity.uid, int(duration_s * 1e6))

    def count_refusal(self, kind: str) -> None:
        """Note a request that was not served."""
        self.refused[kind] = self.refused.get(kind, 0) + 1

    def _context(self, exchange: Exchange) -> Context:
        context = self.context(exchange.identity, exchange.frame.version, exchange.peer)
        if (auth := exchange.frame.auth) is not None and auth.plugin_id == AUTH_PLUGIN_JWT:
            context.token = auth.token
        return context

    def context(self, who: Identity, version: int, peer: tuple[str, int]) -> Context:
        """What a request of his may look at now."""
        store = self.env.store
        return Context(
            cluster=self.published.cluster,
            version=version,
            uid=who.uid,
            gid=who.gid,
            told=who.told if self.env.config.use_client_ids else None,
            contacts=self.published.contacts,
            now_s=int(self._clock.time()),
            config=self.env.config,
            config_files=self.env.config_files,
            sackds=self.env.sackds,
            loads=self.published.loads.get,
            read_blob=store.blobs.get,
            introduce_blobs=store.blobs.introduce,
            counters=self.env.counters,
            kept=self.published.kept,
            verdicts=self.published.verdicts,
            started_s=self.env.started_s,
            peer=peer,
            authority=self._authority,
            reports_waiting=self._reports_waiting,
        )

    def _reports_waiting(self) -> int:
        return self.env.accounts.backlog() if self.env.accounts else 0


def _come_again(version: int) -> int:
    """What has Slurm's commands try again: libslurm itself from 23.02 on, of older ones sbatch, salloc and srun."""
    return int(Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF) if version >= Version.V23_02 else errno.EAGAIN


def _errno_of(unavailable: m.Unavailable) -> int:
    return errno_of_unavailable(unavailable.reason.name)

"""What node agents do: one task, one node, a question or two.

A `Course` is a task (`agent_tasks`) under way: it asks its questions, and says what came of them as commands.
`actors.net.agents` has many of them under way at a time; `carry_out` does one from its beginning to its end. Node
daemons take every task twice without harm.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

import msgspec
import structlog

from actors.net import agent_sruns, output_folder
from actors.net.agent_tasks import Asking, Kind, Question, Sent, Steps, Task, is_wanted, tasks_of
from actors.surroundings import Surroundings
from flurm.bridge import config_files, configure, users
from flurm.bridge.jobs import owner
from flurm.bridge.nodes import answers, launch, orders, signers, step_launch
from flurm.bridge.nodes.identities import missing_groups_error
from flurm.bridge.shown.nodes import Load
from flurm.config.records import Config
from flurm.config.select_types import plugin_of_slurmd
from flurm.core import commands as c
from flurm.core.nodes import equipment
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.net import rpc
from flurm.storage.blobs import BlobMissing
from flurm.storage.errors import CorruptBlob, StorageError
from flurm.threads import pool
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages import AcctGatherNodeResponse, PingResponse, ReturnCode, ShutdownRequest
from protocol.versions import OLDEST, Version

__all__ = [
    "Course",
    "Kind",
    "Question",
    "Sent",
    "Task",
    "carry_out",
    "is_wanted",
    "shut_down",
    "tasks_of",
    "tell_sackds",
]

SHUTDOWN_THREADS = 16
TERMINATE_AGAIN_S = 30.0
REVOKED_TRIES = 8
"""A minute's worth. slurmd refuses a launch that seems older than the job's last end there: for a second, or for as
long as the clocks were set back."""
PARENT_TRIES = 8
"""A minute's worth. slurmd refuses to hear of a step that has not begun there, and of one that waits no longer."""
_UNKNOWN = (OLDEST, Version.V23_02, Version.V24_11)
"""A daemon hangs up on versions that it does not know; each release from 22.05 on knows one of these."""
_NOT_UNDERSTOOD = (rpc.NoAnswer, ProtocolError)
"""26.05 answers in HTTP to what it does not know."""
_REFUSALS: dict[int, str] = {
    Errno.ESLURM_USER_ID_MISSING: "access denied: this controller does not run as the node's SlurmUser",
    Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET: (
        "the node daemon cannot read the request; check that its authentication key, clock and user match the "
        "controller's"
    ),
}

log = structlog.get_logger(__name__)


class Course:
    """A task under way. Between a question and its answer it needs no thread."""

    def __init__(
        self, task: Task, attempt: int, cluster: Cluster, env: Surroundings, tell: Callable[[Sent], None]
    ) -> None:
        self.task = task
        self.env = env
        self._attempt, self._tell = attempt, tell
        self._began_s = env.clock.monotonic()
        self._steps = self._begin(cluster)

    def _begin(self, cluster: Cluster) -> Steps:
        if self.task.kind in _FOR_SRUNS:
            return (yield from _FOR_SRUNS[self.task.kind](self.task, self._attempt, cluster, self.env))
        return (
            yield from _DO[self.task.kind](self.task, self._attempt, cluster, cluster.nodes[self.task.node], self.env)
        )

    def go_on(self, came: rpc.Answer | Exception | None = None) -> Question | None:
        """Go on with what came of the last question, up to the next one; None at the end, of which the node manager has
        been told by then. Never raises."""
        task = self.task
        try:
            return self._steps.throw(came) if isinstance(came, Exception) else self._steps.send(came)  # type: ignore[arg-type]
        except StopIteration as end:
            sent: Sent = end.value
        except rpc.Unreachable as error:
            sent = Sent(
                task, self._attempt, reached=False, done=False, error=str(error),
                is_too_large=isinstance(error, rpc.TooLarge),
                has_machine=isinstance(error, rpc.NobodyListens) or not isinstance(error, rpc.NotConnected),
            )  # fmt: skip
        except (ProtocolError, StorageError) as error:
            log.error(
                "request to a node failed", task=task.kind.value, node=task.node, job=task.job_id, reason=str(error)
            )
            lacks_blobs = isinstance(error, BlobMissing | CorruptBlob)
            sent = Sent(task, self._attempt, reached=True, done=False, error=str(error), lacks_blobs=lacks_blobs)
        except Exception as error:
            log.exception(
                "unexpected error while sending a request to a node",
                task=task.kind.value,
                node=task.node,
                job=task.job_id,
            )
            sent = Sent(task, self._attempt, reached=True, done=False, error=repr(error), retry_after_s=10.0)
        took_s = self.env.clock.monotonic() - self._began_s
        self._tell(msgspec.structs.replace(sent, duration_us=int(took_s * 1e6)))
        return None


def carry_out(task: Task, attempt: int, cluster: Cluster, env: Surroundings, tell: Callable[[Sent], None]) -> None:
    """Do a task on this thread from its beginning to its end, with the surroundings' own way to ask nodes."""
    course = Course(task, attempt, cluster, env, tell)
    question = course.go_on()
    while question is not None:
        try:
            question = course.go_on(_answer(question, env))
        except Exception as error:
            question = course.go_on(error)


def _answer(question: Question, env: Surroundings) -> rpc.Answer:
    """Wait for the answer to a question."""
    return env.call_node(
        question.address, question.msg_type, question.record, version=question.version, signer=env.authority.signer,
        restrict_uid=question.uid, timeout_s=env.config.message_timeout, connect_s=env.config.tcp_timeout or None,
    )  # fmt: skip


def _now_s(env: Surroundings) -> int:
    return int(env.clock.time())


def _version(node: Node) -> int:
    """A node is spoken to in the version it registered with."""
    return node.facts.protocol_version if node.facts and node.facts.protocol_version else OLDEST


def _call(node: Node, msg_type: int, record: Any, env: Surroundings, version: int | None = None) -> Asking:
    """Ask a node's daemon. Who catches the request in its place can make nothing of the credential."""
    address = (node.address or node.hostname or node.name, node.port)
    found = env.node_uids
    for uid in sorted(_readers(env.config), key=lambda each: each != found.get(node.name)):
        answer = yield Question(address, msg_type, record, version or _version(node), uid)
        if not _is_unread(answer):
            found[node.name] = uid
            break
    return answer


def _order(node: Node, msg_type: int, record: Any, env: Surroundings, version: int | None = None) -> Asking:
    """`_call` for what no daemon refuses to its controller. One that does can run no job, and counts as silent."""
    answer = yield from _call(node, msg_type, record, env, version)
    if isinstance(answer.body, ReturnCode) and answer.body.return_code in _REFUSALS:
        raise rpc.NoAnswer(_REFUSALS[answer.body.return_code])
    return answer


def _readers(config: Config) -> list[int]:
    """Whom a node daemon may run as: SlurmdUser, or SlurmUser, as where one user runs everything."""
    likeliest, other = users.uid_of(config.slurmd_user), configure.slurm_user_id(config)
    return [other] if likeliest in (None, other) else [likeliest, other]


def _is_unread(answer: rpc.Answer) -> bool:
    """Whether a node daemon says that it could not read the request: then nothing has come of it."""
    return isinstance(answer.body, ReturnCode) and answer.body.return_code == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET


def _hold_if_groups_missing(task: Task, attempt: int, cluster: Cluster, env: Surroundings) -> Sent | None:
    job = cluster.jobs[task.job_id]
    if (why := missing_groups_error(job, cluster, env.config)) is None:
        return None
    log.warning("job cannot be launched; holding it", job=job.id, reason=why)
    commands = owner.hold_for_unknown_user(job, why, _now_s(env))
    return Sent(task, attempt, reached=False, done=True, error=why, commands=commands)


def _prolog(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Have a job's prolog run. The daemon's launch waits for it; it runs once however often it is asked for. But a
    slurmd that is asked again says that it is over, so the state is told that it has the order."""
    job = cluster.jobs[task.job_id]
    if refusal := _hold_if_groups_missing(task, attempt, cluster, env):
        return refusal
    record = launch.prolog_launch(
        job, cluster, version=_version(node), config=env.config, signer=env.authority.launch_signer, now_s=_now_s(env)
    )
    answer = yield from _call(node, MessageType.REQUEST_LAUNCH_PROLOG, record, env)
    verdict = answers.verdict_of(answer.msg_type, answer.body)
    if verdict.error is not None:
        log.warning("node refused to launch the job's prolog", job=task.job_id, node=node.name, reason=verdict.error)
    news: tuple[c.AnyCommand, ...] = ()
    if job.preparing and not verdict.retry:
        if verdict.error is not None:  # it will never tell
            news = (c.PrologDone(job.id, node.name, now_s=_now_s(env)),)
        elif not (node.facts and node.facts.is_flurm):
            news = (c.PrologTaken(job.id, job.restarts, node.name, now_s=_now_s(env)),)
    return Sent(task, attempt, reached=True, done=not verdict.retry, error=verdict.error or "", commands=news)


def _launch(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    job = cluster.jobs[task.job_id]
    why = owner.doubt(job.spec, cluster)
    if why is not None:
        log.warning("job cannot be launched; holding it", job=job.id, reason=why)
        held = owner.held_for_its_group(job, why, _now_s(env))
        return Sent(task, attempt, reached=False, done=True, error=why, commands=held)
    if job.is_follower:
        nothing_to_run = c.LaunchDone(job.id, job.restarts, now_s=_now_s(env))
        return Sent(task, attempt, reached=False, done=True, commands=(nothing_to_run,))
    if any(each.launch == "prolog" for each in cluster.parts_of(job)):
        return Sent(
            task,
            attempt,
            reached=True,
            done=False,
            error="a heterogeneous job component is not ready yet",
            retry_after_s=0.2,
        )
    if job.is_awaited:
        return (yield from agent_sruns.grant(task, attempt, cluster, env))
    if job.preparing and "deferbatch" in env.config.prolog_flags:
        return Sent(
            task, attempt, reached=True, done=False, error="the job's prolog is still running", retry_after_s=0.2
        )
    if refusal := _hold_if_groups_missing(task, attempt, cluster, env):
        return refusal
    if output_folder.is_to_come(job, node, _now_s(env)):
        return Sent(
            task,
            attempt,
            reached=True,
            done=False,
            error="the job's output directory does not exist yet",
            retry_after_s=0.2,
        )
    record = launch.batch_launch(
        job, cluster, version=_version(node), blobs=env.store.blobs, config=env.config,
        signer=env.authority.launch_signer, now_s=_now_s(env),
    )  # fmt: skip
    launch.offer_a_short_end(record, job, cluster, env.config)
    answer = yield from _call(node, MessageType.REQUEST_BATCH_JOB_LAUNCH, record, env)
    verdict = answers.verdict_of(answer.msg_type, answer.body)
    now_s = _now_s(env)
    code = getattr(answer.body, "return_code", 0)
    is_revoked = code == Errno.ESLURMD_CREDENTIAL_REVOKED
    if verdict.retry and not (is_revoked and attempt >= REVOKED_TRIES):
        return Sent(
            task, attempt, reached=True, done=False, error=verdict.error or "busy", is_stuck=code == answers.TOO_SLOW
        )
    drained = node.name if verdict.drains else None
    done = c.LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts, error=verdict.error, drain_node=drained)
    if verdict.error is not None:
        log.error(
            "node refused to launch the job", job=job.id, node=node.name, reason=_REFUSALS.get(code, verdict.error)
        )
    return Sent(task, attempt, reached=True, done=True, commands=(done,))


def _terminate(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    job: Job | None = cluster.jobs.get(task.job_id)
    if job is None and node.state is NodeState.DOWN and node.flags & NodeFlag.NO_RESPOND:
        return Sent(task, attempt, reached=True, done=True)
    msg_type, record = orders.termination(
        task.job_id,
        job,
        node,
        version=_version(node),
        now_s=_now_s(env),
        cluster=cluster,
        signer=env.authority.launch_signer,
        plugin=plugin_of_slurmd(env.config),
    )
    answer = yield from _order(node, msg_type, record, env)
    if answers.is_already_gone(answer.msg_type, answer.body):
        command = c.EpilogDone(now_s=_now_s(env), job_id=task.job_id, node=node.name)
        return Sent(task, attempt, reached=True, done=True, commands=(command,))
    return Sent(task, attempt, reached=True, done=job is None, retry_after_s=TERMINATE_AGAIN_S)


def _signal(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    assert task.signal is not None
    record = orders.signal(cluster.jobs[task.job_id], task.signal, version=_version(node))
    yield from _call(node, MessageType.REQUEST_SIGNAL_TASKS, record, env)
    return Sent(task, attempt, reached=True, done=True)


def _pause(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    job = cluster.jobs[task.job_id]
    yield from _call(node, MessageType.REQUEST_SUSPEND_INT, orders.pause(job), env)
    told = c.PauseTold(job.id, node.name, job.pause.turn, now_s=_now_s(env))
    return Sent(task, attempt, reached=True, done=True, commands=(told,))


def _launch_step(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    job, signer = cluster.jobs[task.job_id], env.authority.launch_signer or signers.NOBODY
    step = cluster.steps[job.id].find(task.step_id or 0)
    assert step is not None
    record = step_launch.launch(
        job, step, cluster, version=_version(node), blobs=env.store.blobs, config=env.config, signer=signer,
        now_s=_now_s(env),
    )  # fmt: skip
    answer = yield from _call(node, MessageType.REQUEST_LAUNCH_TASKS, record, env)
    number = getattr(answer.body, "return_code", None)
    if number in step_launch.AGAIN:
        return Sent(task, attempt, reached=True, done=False, error="busy")
    if is_refused := number not in step_launch.TAKEN:
        log.warning(
            "node refused to launch the job step", job=job.id, step=step.id, node=node.name, reason=repr(answer.body)
        )
    told = c.StepLaunched(job.id, job.restarts, step.id, node.name, is_refused, now_s=_now_s(env))
    return Sent(task, attempt, reached=True, done=True, commands=(told,))


def _expire_step(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Have a node end a step in its own way: it is warned first, and its output says why."""
    job = cluster.jobs.get(task.job_id)
    if job is not None:
        record = orders.step_timeout(
            job, task.step_id or 0, node, now_s=_now_s(env), plugin=plugin_of_slurmd(env.config)
        )
        yield from _call(node, MessageType.REQUEST_KILL_TIMELIMIT, record, env)
    return Sent(task, attempt, reached=job is not None, done=True)


def _tell_parent(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Tell a slurmd that a step has ended on the nodes of a flurmd's branch below it."""
    assert task.branch is not None
    record = orders.branch_ended(cluster.jobs[task.job_id], task.branch, version=_version(node))
    answer = yield from _call(node, MessageType.REQUEST_STEP_COMPLETE, record, env)
    is_taken = getattr(answer.body, "return_code", None) == 0
    return Sent(task, attempt, reached=True, done=is_taken or attempt >= PARENT_TRIES)


def _notify(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Pass a user's words on to the job; what does not arrive now is not said later."""
    try:
        yield from _call(node, MessageType.REQUEST_JOB_NOTIFY, orders.notice(task.job_id, task.text), env)
    except rpc.Unreachable as error:
        return Sent(task, attempt, reached=False, done=True, error=str(error))
    return Sent(task, attempt, reached=True, done=True)


def _ping(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    is_untold = equipment.is_untold(cluster, node) or _is_inherited(cluster, node, env)
    is_untold = is_untold or _may_be_valid_now(cluster, node, env)
    if node.facts is None or node.state is not NodeState.IDLE or node.sleep or is_untold:
        return (yield from _register(task, attempt, cluster, node, env))
    try:
        said = (yield from _order(node, MessageType.REQUEST_PING, None, env)).body
    except _NOT_UNDERSTOOD as error:
        return (yield from _register_in_another_version(task, attempt, node, env, error))
    load = Load(said.cpu_load, said.free_mem) if isinstance(said, PingResponse) else None
    if load is not None and env.config.acct_gather_node_freq and not node.facts.is_flurm:
        with contextlib.suppress(rpc.Unreachable, ProtocolError):  # a sensor that hangs makes no node silent
            drawn = (yield from _call(node, MessageType.REQUEST_ACCT_GATHER_UPDATE, None, env)).body
            if isinstance(drawn, AcctGatherNodeResponse) and drawn.e:
                load = load._replace(watts=drawn.e[0].current_watts, mean_watts=drawn.e[0].ave_watts)
    return Sent(task, attempt, reached=True, done=True, load=load)


def _probe(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Ping a node for the leader. Asking it to register would make the leader believe that it had answered."""
    yield from _order(node, MessageType.REQUEST_PING, None, env)
    return Sent(task, attempt, reached=True, done=True)


def _is_inherited(cluster: Cluster, node: Node, env: Surroundings) -> bool:
    """Whether its daemon is from before an import, and has not told this controller what it runs."""
    is_older = node.facts is not None and node.facts.daemon_start_s <= cluster.imported_s
    return bool(cluster.imported_s) and is_older and node.name not in env.published.registered_s


def _may_be_valid_now(cluster: Cluster, node: Node, env: Surroundings) -> bool:
    """Whether it is invalid, and this controller has not judged it by the configuration that holds now."""
    is_invalid = bool(node.flags & NodeFlag.INVALID_REG)
    return is_invalid and env.published.registered_under.get(node.name) != cluster.fingerprint


def _register(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Ask a daemon to register."""
    try:
        yield from _order(node, MessageType.REQUEST_NODE_REGISTRATION_STATUS, None, env)
    except _NOT_UNDERSTOOD as error:
        return (yield from _register_in_another_version(task, attempt, node, env, error))
    return Sent(task, attempt, reached=True, done=True)


def _register_in_another_version(task: Task, attempt: int, node: Node, env: Surroundings, first: Exception) -> Steps:
    """For a daemon that has never registered, or whose namesake of another release has since: a slurmd would not do so
    unasked, and its node would stay down."""
    error = first
    for version in (each for each in _UNKNOWN if each != _version(node)):
        try:
            yield from _order(node, MessageType.REQUEST_NODE_REGISTRATION_STATUS, None, env, version)
            return Sent(task, attempt, reached=True, done=True)
        except _NOT_UNDERSTOOD as last:
            error = first if node.facts else last
    raise error


def _reconfigure(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Tell a daemon that there is a new configuration; it registers anew and gives no answer. One that is away reads it
    when it comes back."""
    msg_type, record = config_files.tidings(env.config_files, _version(node))
    try:
        yield from _call(node, msg_type, record, env)
    except rpc.NoAnswer:
        log.debug("sent a reconfigure request to the node", node=node.name)
    except rpc.Unreachable as error:
        log.info("cannot notify the node of the new configuration", node=node.name, reason=str(error))
        return Sent(task, attempt, reached=False, done=True, error=str(error))
    return Sent(task, attempt, reached=True, done=True)


def tell_sackds(env: Surroundings) -> None:
    """Give the auth daemons that have asked for them the new files; those that do not answer are left alone."""
    files = env.config_files
    if files is None:
        return
    for sackd in env.sackds.known():
        msg_type, record = config_files.tidings_for_sackd(files, sackd.version)
        try:
            env.call_node(
                sackd.address, msg_type, record, version=sackd.version, signer=env.authority.signer,
                restrict_uid=sackd.uid, timeout_s=env.config.message_timeout, connect_s=env.config.tcp_timeout or None,
            )  # fmt: skip
        except rpc.NoAnswer:
            log.debug("sent a reconfigure request to sackd", host=sackd.address[0])
        except (rpc.Unreachable, ProtocolError) as error:
            log.info("cannot notify sackd of the new configuration", host=sackd.address[0], reason=str(error))


def _reboot(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Tell a daemon to reboot its node; it gives no answer. One that cannot be reached is told when it can."""
    assert node.reboot is not None
    try:
        yield from _call(node, MessageType.REQUEST_REBOOT_NODES, orders.reboot(node), env)
    except rpc.NoAnswer:
        log.debug("sent a reboot request to the node", node=node.name)
    told = c.RebootTold(now_s=_now_s(env), name=node.name, issued_s=node.reboot.issued_s)
    return Sent(task, attempt, reached=True, done=True, commands=(told,))


def _health(task: Task, attempt: int, cluster: Cluster, node: Node, env: Surroundings) -> Steps:
    """Have a node checked; one that is away has its turn again later."""
    try:
        yield from _call(node, MessageType.REQUEST_HEALTH_CHECK, None, env)
    except rpc.Unreachable as error:
        return Sent(task, attempt, reached=False, done=True, error=str(error))
    return Sent(task, attempt, reached=True, done=True)


def shut_down(cluster: Cluster, env: Surroundings) -> None:
    """Tell every node daemon to end; those that do not answer are left alone."""

    def tell(node: Node) -> None:
        try:
            for question in _call(node, MessageType.REQUEST_SHUTDOWN, ShutdownRequest(), env):
                _answer(question, env)
        except rpc.NoAnswer:
            log.debug("sent a shutdown request to the node", node=node.name)
        except (rpc.Unreachable, ProtocolError) as error:
            log.info("cannot send a shutdown request to the node", node=node.name, reason=str(error))

    with pool("sends shutdown requests to nodes", SHUTDOWN_THREADS) as telling:
        list(telling.map(tell, (node for node in cluster.nodes.values() if node.is_up)))


_FOR_SRUNS = {
    Kind.CALL_SRUN: agent_sruns.call,
    Kind.LOOK_FOR_SUBMITTER: agent_sruns.look_for_submitter,
    Kind.ROLL_CALL: agent_sruns.roll_call,
    Kind.ROLL_CALL_AFTER_GAP: agent_sruns.roll_call,
}
_DO = {
    Kind.PROLOG: _prolog,
    Kind.LAUNCH: _launch,
    Kind.TERMINATE: _terminate,
    Kind.SIGNAL: _signal,
    Kind.PAUSE: _pause,
    Kind.LAUNCH_STEP: _launch_step,
    Kind.EXPIRE_STEP: _expire_step,
    Kind.TELL_PARENT: _tell_parent,
    Kind.NOTIFY: _notify,
    Kind.PING: _ping,
    Kind.PROBE: _probe,
    Kind.REGISTER: _register,
    Kind.RECONFIGURE: _reconfigure,
    Kind.REBOOT: _reboot,
    Kind.HEALTH: _health,
}

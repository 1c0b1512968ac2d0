"""The leader's question to the nodes whether they have a job's working directory (`flurm.core.jobs.work_directories`).

Each node looks as the job's owner. Its view is compared with that of the submitting host, which comes from the client,
or else from the node or controller on that host. A login host cannot be asked. Without its client's view, a directory
counts where it is on a network file system, or where several nodes have the same one, as with a container volume.

A check blocks its thread, but for at most `TIMEOUT_S`. A node that does not answer in time keeps its earlier status.
"""

import errno
import json
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass, field
from functools import partial

import msgspec

from flurm.bridge.jobs.work_directories import homes_of
from flurm.config.records import ControllerAddress
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.node_queries import query_node
from flurm.core.jobs.work_directories import holders_mask, with_shared_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.work_directories import DirectoryNodes
from flurm.core.select.node_names import existing_node_mask
from flurm.core.users.index import nodes_without_account
from flurm.net import rpc
from flurm.portable import directory_views
from flurm.portable.directory_views import View
from flurm.slurm.local_accounts import describe_local_user, local_uid_of
from flurm.slurm.sanitize import restore_text
from flurm.util.interpreter import package_environment
from flurm.util.threads import create_thread_pool
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.extensions import LookAtDirectory, LookAtOwnDirectory, Sighting, decode_reply, encode_request
from protocol.versions import NEWEST
from protocol.work_directories import LOOK_TIMEOUT_S

TIMEOUT_S = LOOK_TIMEOUT_S + 1.0
SLOW_HOST_WAIT_S = 0.25
"""How long a check waits for a host whose last answer to the same user was late."""
MAX_PARALLEL_REQUESTS = 16
MAX_SLOW_HOSTS = 4096
MAX_LOCAL_LOOKS, MAX_LOCAL_LOOKS_PER_USER = 16, 4
BUSY_RETRY_S = 0.05
_SUBMITTING_HOST = ""
"""Stands for a controller among the names of the nodes that are asked."""
_BUSY_ERRORS = (errno.EAGAIN, Errno.ESLURMD_TOO_MANY_RPCS)
_TRANSIENT_ERRORS = frozenset({
    *_BUSY_ERRORS, errno.EIO, errno.ETIMEDOUT, Errno.ESLURM_INVALID_NODE_NAME,
    Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR,
})  # fmt: skip

Answer = Sighting | int
"""A host's result, or its error number."""

_slow_hosts: set[tuple[int, str]] = set()
"""The uid and the host of each request whose answer was late."""
_local_looks: list[int] = []
"""The uid of each process that `look_here` is waiting for."""
_local_lock = threading.Lock()


@dataclass
class Survey:
    """The answers so far about one job's directory, and what follows from them."""

    cluster: Cluster
    job: Job
    witnesses: tuple[str, ...]
    """The hosts whose view is that of the submitting host."""
    answers: dict[str, Answer] = field(default_factory=dict)

    @property
    def is_needed(self) -> bool:
        """False if the job is from the home directory and names no file there."""
        judges = self.witnesses if any(map(self._sighting, self.witnesses)) else self._without_witness()
        sightings = [each for each in map(self._sighting, judges) if each and each.view]
        return not sightings or any(each.is_needed for each in sightings)

    @property
    def references(self) -> list[View]:
        """The known views of the submitted directory."""
        origin = self.job.script.origin
        views = [*filter(None, [*map(self._view, self.witnesses), View.parse(origin.view) if origin else None])]
        if views:
            return views
        seen = [*filter(None, map(self._view, self._without_witness()))]
        counts = Counter((view.kernel, view.device, view.inode) for view in seen if view.kernel)
        network = [view for view in seen if view.is_network]
        return network or [view for view in seen if counts[view.kernel, view.device, view.inode] > 1]

    @property
    def unanswered(self) -> int:
        """The mask of the nodes about which nothing has been learned."""
        if not self.references and not self._without_witness() and not any(map(self._sighting, self.witnesses)):
            return self.cluster.mask_of([*self.cluster.nodes])
        return self.cluster.mask_of([name for name in self.cluster.nodes if self._sighting(name) is None])

    @property
    def unable(self) -> int:
        """The mask of the nodes that can never answer, because they run slurmd or refuse the request."""
        refusing = [name for name, answer in self.answers.items() if name and _is_refusal(answer)]
        slurmd = [name for name, node in self.cluster.nodes.items() if node.facts and not node.facts.is_flurm]
        return self.cluster.mask_of([*refusing, *slurmd])

    def result(self, earlier: DirectoryNodes) -> DirectoryNodes | None:
        """Return a job's record after this check, or None if the job may run anywhere."""
        if not self.is_needed:
            return None
        cluster, references = self.cluster, self.references
        listed = existing_node_mask(cluster, earlier.shared) if earlier.shared else 0
        names = cluster.names_in(holders_mask(cluster, earlier) & self.unanswered)
        views = {name: view for name in cluster.nodes if (view := self._view(name))}
        same = {name: view for name, view in views.items() if any(map(view.shows, references))}
        kept = {name: views[name] for name in cluster.names_in(listed) if name in views}
        same |= {name: view for name, view in kept.items() if any(map(view.still_shows, references))}
        if all(view.is_network for view in references):
            # Only one disk can be the file server's. If several fit, they are images of each other.
            disks = {(view.kernel, view.device) for view in same.values() if not view.is_network}
            same = {name: view for name, view in same.items() if view.is_network or len(disks) == 1}
        return with_shared_nodes(cluster, earlier, [*names, *same])

    def _without_witness(self) -> list[str]:
        """Return the nodes that have answered, once it is clear that the submitting host cannot give a view."""
        has_none = all(_is_refusal(self.answers.get(name)) for name in self.witnesses)
        return [name for name in self.answers if name] if has_none else []

    def _sighting(self, name: str) -> Sighting | None:
        return answer if isinstance(answer := self.answers.get(name), Sighting) else None

    def _view(self, name: str) -> View | None:
        return View.parse(sighting.view) if (sighting := self._sighting(name)) else None


def _is_refusal(answer: Answer | None) -> bool:
    return isinstance(answer, int) and answer not in _TRANSIENT_ERRORS


def survey(env: BaseEnvironment, job: Job, is_enough: Callable[[Survey], bool] = lambda _: False) -> Survey:
    """Ask the nodes about a job's directory, until all have answered, `is_enough` is satisfied or the time is up."""
    cluster, origin, found = env.published.cluster, job.script.origin, job.spec.directory_nodes
    assert origin is not None and found is not None
    request = LookAtDirectory(job.script.work_dir or "", origin.words, homes_of(cluster, job.spec))
    skipped = nodes_without_account(cluster, job.spec.user_id)
    own = [name for name in found.own if name in cluster.nodes]
    others = [node.name for node in cluster.nodes.values() if node.name not in own and not skipped >> node.index & 1]
    questions: dict[str, Callable[[], Answer]] = {}
    controller = next((each for each in env.config.all_controllers if each.name == origin.host), None)
    if controller is not None and not own and not origin.view:
        questions[_SUBMITTING_HOST] = partial(_ask_controller, env, controller, job.spec, request)
    result = Survey(cluster, job, (*questions, *own[:1]))
    for name in (*own[:1], *others):
        if cluster.nodes[name].is_up:
            questions[name] = partial(_ask_node, env, name, job, request)
    for answers in _gather(job.spec.user_id, questions):
        result.answers |= answers
        if is_enough(result):
            break
    return result


def _gather(uid: int, questions: dict[str, Callable[[], Answer]]) -> Iterator[dict[str, Answer]]:
    """Ask hosts in parallel, and yield the answers by host as they arrive."""

    def ask(name: str) -> Answer:
        # Parallel submissions exceed a user's share of a host.
        while (answer := questions[name]()) in _BUSY_ERRORS and time.monotonic() < start_s + LOOK_TIMEOUT_S:
            time.sleep(BUSY_RETRY_S)
        if isinstance(answer, Sighting) or _is_refusal(answer):
            _slow_hosts.discard((uid, name))
        elif len(_slow_hosts) < MAX_SLOW_HOSTS:
            _slow_hosts.add((uid, name))
        return answer

    slow, start_s = {name for name in questions if (uid, name) in _slow_hosts}, time.monotonic()
    pool = create_thread_pool("asks a node about a directory", MAX_PARALLEL_REQUESTS)
    try:
        waiting: dict[Future[Answer], str] = {
            pool.submit(ask, name): name for name in sorted(questions, key=slow.__contains__)
        }
        while waiting:
            limit_s = SLOW_HOST_WAIT_S if slow.issuperset(waiting.values()) else TIMEOUT_S
            done = wait(waiting, max(0.0, start_s + limit_s - time.monotonic()), FIRST_COMPLETED).done
            if not done:
                return
            yield {waiting.pop(future): future.result() for future in done}
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _ask_node(env: BaseEnvironment, name: str, job: Job, request: LookAtDirectory) -> Answer:
    reply = query_node(env, name, MessageType.REQUEST_FORWARD_DATA, encode_request(request), job, TIMEOUT_S)
    try:
        return reply if isinstance(reply, int) else decode_reply(request, reply)
    except ProtocolError:
        return errno.EIO


def _ask_controller(
    env: BaseEnvironment, controller: ControllerAddress, spec: JobSpec, request: LookAtDirectory
) -> Answer:
    if controller == env.config.local_controller:
        return look_here(request, spec.user_id)
    signer = env.authority.signer_as(Identity(spec.user_id, spec.group_id, name=spec.user_name))
    try:
        reply = env.call_node(
            (controller.host, controller.port), MessageType.REQUEST_FORWARD_DATA,
            encode_request(LookAtOwnDirectory(request)), version=NEWEST, signer=signer, timeout_s=TIMEOUT_S,
        ).body  # fmt: skip
        return getattr(reply, "return_code", 0) or decode_reply(request, reply)
    except rpc.UnreachableError, ProtocolError:
        return Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR


def look_here(request: LookAtDirectory, uid: int) -> Answer:
    """Examine a path on this controller's host, in a process of the user with this cluster uid."""
    if (user := describe_local_user(local_uid_of(uid))) is None:
        return errno.EPERM
    with _local_lock:
        if len(_local_looks) >= MAX_LOCAL_LOOKS or _local_looks.count(uid) >= MAX_LOCAL_LOOKS_PER_USER:
            return errno.EAGAIN
        _local_looks.append(uid)
    words = request.words and [*map(restore_text, request.words)]
    fields = {"path": restore_text(request.path), "words": words, "homes": request.homes, "timeout_s": LOOK_TIMEOUT_S}
    try:
        output = subprocess.run(
            [sys.executable, "-P", "-S", "-m", directory_views.__name__], input=json.dumps(user | fields).encode(),
            env=package_environment(), cwd="/", capture_output=True, check=True, timeout=TIMEOUT_S,
        ).stdout  # fmt: skip
        return msgspec.json.decode(output, type=Sighting)
    except OSError, subprocess.SubprocessError, msgspec.DecodeError:
        return errno.EIO
    finally:
        _local_looks.remove(uid)

"""A leader whose simulated nodes answer questions about working directories."""

import contextlib
from types import SimpleNamespace

import msgspec

from actors.nodes.directory_checker import DirectoryChecker
from flurm.bridge.context import Context
from flurm.bridge.jobs.submission import build_batch_submit
from flurm.config import Config
from flurm.controller import directory_checks
from flurm.controller.messages import Tick
from flurm.controller.rpc.directory_binding import DirectoryBinder
from flurm.controller.rpc.exchange import RpcRequest
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.work_directories import holders_mask
from flurm.core.records.nodes import NodeFacts
from flurm.portable.directory_views import View
from protocol.extensions import Sighting
from protocol.messages import ForwardData, ReturnCode
from protocol.versions import NEWEST
from protocol.work_directories import Note, with_note
from tests.support.bridge.request_helpers import FakeBlobStore, make_job_description
from tests.support.core.world import ALICE, World
from tests.support.data_sets import LAB

MARKS = frozenset({"0123abcd"})


def local(kernel, inode=7):
    """Return the view of a directory on a machine's own disk."""
    return View(kernel, 1, inode, False, MARKS)


def mounted(kernel, inode=7):
    """Return the view of a directory that a machine mounts over the network."""
    return View(kernel, 50, inode, True, MARKS)


class DirectoryWorld(World):
    """The nodes n1 to n3. `answers` has each one's view or error number, and `asked` the nodes that were asked."""

    def __init__(self, settings=LAB, **options):
        super().__init__(3, settings=settings, **options)
        self.answers, self.asked, self.warnings = {}, [], ()
        directory_checks._slow_hosts.clear()
        self.env = SimpleNamespace(
            published=self, config=Config(), node_uids={}, call_node=self._answer,
            clock=SimpleNamespace(monotonic=lambda: self.now_s),
            authority=SimpleNamespace(signer=None, signer_as=lambda identity: identity),
        )  # fmt: skip
        self.is_configured_leader, self._binder, self._mailbox = True, DirectoryBinder(self.env), []
        self.restart_checker()

    def register(self, name, cpus=2, jobs=(), since_s=0, is_flurm=True):
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000, is_flurm=is_flurm, daemon_start_s=self.now_s)
        return self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, jobs=jobs, since_s=since_s))

    def _answer(self, address, msg_type, request, *, signer, **_):
        assert signer.uid == ALICE
        self.asked.append(address[0])
        if isinstance(answer := self.answers.get(address[0]), int):
            return SimpleNamespace(body=ReturnCode(return_code=answer))
        sighting = answer if isinstance(answer, Sighting) else Sighting(answer.encode() if answer else "")
        data = msgspec.json.encode(sighting)
        return SimpleNamespace(body=ForwardData(None, len(data), data))

    def sbatch(self, host="n1", view=None, can_snapshot=False, is_from_outside=False, address="", **fields):
        """Submit from a host, as FLURM's commands do if `view` is given. Return the job's ID or the refusal."""
        if view is not None:
            fields["spank_job_env"] = with_note([], Note(True, view.encode(), can_snapshot=can_snapshot))
        record = make_job_description(**{"alloc_node": host, "work_dir": "/p", **fields})
        context = Context(
            self.cluster, NEWEST, ALICE, ALICE, self.now_s, prepare_blobs=FakeBlobStore().introduce, peer=(address, 0),
            config=self.env.config,
        )  # fmt: skip
        request = RpcRequest(None, None, record, ("", 0), is_from_outside=is_from_outside)
        command = self._binder.bind(build_batch_submit(record, context), request, context, contextlib.nullcontext)
        self.warnings = request.warnings
        return command if isinstance(command, Rejected) else self.do(command).job_id

    def holders(self, job_id):
        """Return the nodes that a job may use, or None for all."""
        found = self.job(job_id).spec.directory_nodes
        return found and self.cluster.names_in(holders_mask(self.cluster, found))

    def restart_checker(self):
        """Replace the directory checker, as a new leader does."""
        world = self

        class Checker(DirectoryChecker):
            pid, can_propose_periodic = None, True
            system = SimpleNamespace(
                env=world.env, now_s=lambda: world.now_s, monotonic_s=lambda: world.now_s,
                beside=lambda work, purpose: work(), info=lambda pid, message: world._mailbox.append(message),
                send_after=lambda *_: None,
            )  # fmt: skip

            def propose(self, command):
                world.do(command)

        self._checker = Checker()
        self._state = self._checker.initial_state()

    def tick(self, seconds=1):
        """Let time pass, and the directory checker do what is due."""
        self.now_s += seconds
        self._mailbox.append(Tick())
        while self._mailbox:
            self._checker.handle(self._mailbox.pop(0), self._state)

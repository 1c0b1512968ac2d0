"""An in-process federation whose clusters are driven only by state machine commands.

Sibling messages are encoded in the wire format and delivered when the test chooses.
"""

import hashlib
from typing import NamedTuple

from flurm.bridge.context import Context
from flurm.bridge.federation.inbound import parse_sibling_item
from flurm.bridge.federation.outbound import build_sibling_item, build_sync_item
from flurm.bridge.jobs.job_submit_fields import PluginResult
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, RuleFailed
from flurm.core.federation import outbox, rules
from flurm.core.records.cluster import Settings
from flurm.core.records.federation import FederationPhase
from flurm.core.records.federation_messages import LockJob
from flurm.core.records.registry import ClusterRecord, Federation
from flurm.sched.partition_access import admit_queue
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from flurm.sched.queue_admission import QueueAdmission
from protocol.messages import BufferItem
from protocol.siblings import pack_item, unpack_item
from protocol.versions import Version
from tests.support.core.world import World

ACTIVE, INACTIVE, DRAIN = 1, 2, 17
BLOBS = {hashlib.sha256(member).hexdigest(): member for member in (b"#!/bin/sh\ntrue\n", b"A=1\0B=\xff")}
SCRIPT, ENVIRONMENT = BLOBS


class MessageBatch(NamedTuple):
    """The messages sent to a sibling in one round, as (sequence number, message, encoded item)."""

    last_number: int
    items: list[tuple[int, object, BufferItem]]


class MemberCluster(World):
    """A federation member with one node of `cpus` CPUs and a cluster feature named after itself."""

    def __init__(self, name: str, number: int, cpus: int = 2, **settings) -> None:
        self.name, self.number, self.admission = name, number, QueueAdmission()
        self.config, self.plugins = Config(), lambda record, job, context: PluginResult()
        merged = {"default_memory_per_cpu_mib": 100 * number, "requeue_delay_s": 0} | settings
        super().__init__(nodes=1, cpus=cpus, settings=Settings(cluster_name=name, **merged))

    def do(self, command):
        """Apply a command after an encoding round trip, and assert that no rule raised an exception."""
        reply = super().do(c.decode(c.encode(command)))
        failed = [effect.traceback for effect in self.effects if isinstance(effect, RuleFailed)]
        assert not failed, failed[0]
        return reply

    def try_submit(self, *args, **spec):
        batch = {} if "response_port" in spec else {"digest": SCRIPT, "environment_digest": ENVIRONMENT}
        return super().try_submit(*args, **{"min_cpus": 2, "work_dir": "/"} | batch | spec)

    def schedule(self) -> list[int]:
        """Run a scheduling cycle and return the IDs of the jobs that started."""
        before = set(self.cluster.active)
        inputs = self.cluster, queue_order(self.cluster, self.now_s), lambda uid: frozenset()
        eligible = self.admission.admit(*inputs)
        assert eligible == admit_queue(*inputs)
        decision = plan(eligible.cluster, eligible.order, self.now_s).command(self.cluster, self.now_s)
        self.do(decision.with_(pending_updates=(*decision.pending_updates, *eligible.updates)))
        return sorted(set(self.cluster.active) - before)

    def tick_federation(self) -> None:
        """Apply the periodic federation command if it is due."""
        if rules.is_tick_due(self.cluster, self.now_s):
            self.do(c.FederationTick(now_s=self.now_s))

    def restart(self) -> None:
        """Reload the cluster state from a snapshot of itself."""
        self.cluster = snapshot.load(snapshot.dump(self.cluster))

    def has(self, job_id: int) -> bool:
        return job_id in self.cluster.jobs

    def context(self, version: int) -> Context:
        """Return a request context for encoding and decoding this cluster's sibling messages."""

        def hash_blobs(contents):
            return [hashlib.sha256(content).hexdigest() for content in contents], {}

        return Context(
            self.cluster, version, 0, 0, self.now_s, self.config, read_blob=BLOBS.__getitem__, prepare_blobs=hash_blobs
        )


class FederationHarness:
    """A federation of in-process clusters, which are available in `members` and as attributes.

    If `numbered` is false, messages arrive without sequence numbers, as they do from slurmctld.
    """

    def __init__(self, names: str = "ab", version: int = Version.V24_11, *, numbered: bool = True, **settings) -> None:
        self.version, self.numbered = version, numbered
        self.members = {name: MemberCluster(name, number, **settings) for number, name in enumerate(names, 1)}
        vars(self).update(self.members)
        self.states = dict.fromkeys(names, ACTIVE)
        self.announce()

    def announce(self, *recipients: MemberCluster) -> None:
        """Send the membership in `states` to the given members, or to all."""
        records = [
            ClusterRecord(name, federation="all", fed_id=member.number, fed_state=self.states[name], features=(name,))
            if name in self.states
            else ClusterRecord(name)
            for name, member in self.members.items()
        ]
        for member in recipients or self.members.values():
            member.do(
                c.ChangeRegistry(member.cluster.registry.version, (Federation("all"), *records), now_s=member.now_s)
            )

    def wait(self, seconds: int) -> None:
        """Advance every member's clock and run its periodic federation work."""
        for member in self.members.values():
            member.now_s += seconds
            member.tick_federation()

    def encode_pending(self, sender: MemberCluster, receiver: MemberCluster, limit: int = 100) -> MessageBatch:
        """Encode up to `limit` of the messages that `sender` has queued for `receiver`."""
        context, pending = sender.context(self.version), outbox.peek_messages(sender.cluster, receiver.number, limit)
        items = [(queued, build_sibling_item(queued, receiver.number, context)) for queued in pending]
        packed = [(entry.number, entry.message, pack_item(item, self.version)) for entry, item in items if item]
        return MessageBatch(pending[-1].number if pending else 0, packed)

    def deliver(self, batch: MessageBatch, sender: MemberCluster, receiver: MemberCluster) -> c.SiblingAcked:
        """Deliver a batch and return the acknowledgement command for the sender."""
        lock_replies = []
        for number, message, packed in batch.items:
            is_done = self.receive(packed, sender, receiver) == Done()
            lock_replies += [(number, message.job_id, is_done)] if isinstance(message, LockJob) else []
        return c.SiblingAcked(receiver.number, batch.last_number, tuple(lock_replies), now_s=sender.now_s)

    def receive(self, packed: BufferItem, sender: MemberCluster, receiver: MemberCluster):
        """Decode one message, apply it to `receiver` and return the reply."""
        number, message = parse_sibling_item(
            unpack_item(packed, self.version), receiver.context(self.version), receiver.plugins
        )
        return receiver.do(c.build_receive_command(sender.number, [(number * self.numbered, message)], receiver.now_s))

    def deliver_pending(self, sender: MemberCluster, receiver: MemberCluster) -> None:
        """Deliver and acknowledge all messages from `sender` to `receiver`."""
        while outbox.peek_messages(sender.cluster, receiver.number):
            sender.do(self.deliver(self.encode_pending(sender, receiver), sender, receiver))

    def drop_pending(self, sender: MemberCluster, receiver: MemberCluster) -> None:
        """Discard all messages from `sender` to `receiver`, as slurmctld does for an unreachable sibling."""
        sender.do(c.SiblingAcked(receiver.number, sender.cluster.last_sibling_message, now_s=sender.now_s))

    def encode_sync(self, sender: MemberCluster, receiver: MemberCluster) -> BufferItem:
        """Return the encoded job list that `sender` uses to synchronise with `receiver`."""
        sender.do(c.SiblingAcked(receiver.number, now_s=sender.now_s))
        return pack_item(build_sync_item(receiver.number, sender.context(self.version)), self.version)

    def sync(self, sender: MemberCluster, receiver: MemberCluster) -> None:
        """Deliver the sender's pending messages and then its job list."""
        self.deliver_pending(sender, receiver)
        self.receive(self.encode_sync(sender, receiver), sender, receiver)

    def deliver_all(self) -> None:
        """Deliver messages between all members until none is pending."""
        while pairs := [
            (a, b) for a, b in self.pairs if a.cluster.federation and outbox.peek_messages(a.cluster, b.number)
        ]:
            for sender, receiver in pairs:
                self.deliver_pending(sender, receiver)

    def start_on(self, member: MemberCluster) -> list[int]:
        """Let a member lock and start the jobs that fit on it, and return their IDs."""
        self.deliver_all()
        member.schedule()
        self.deliver_all()
        started = member.schedule()
        self.deliver_all()
        return started

    @property
    def pairs(self) -> list[tuple[MemberCluster, MemberCluster]]:
        """All ordered pairs of distinct members."""
        return [(a, b) for a in self.members.values() for b in self.members.values() if a is not b]


def start_remote_job(fed: FederationHarness, **spec) -> int:
    """Submit a job to cluster a, start it on cluster b and return its ID."""
    job = fed.a.submit(**spec)
    assert fed.start_on(fed.b) == [job]
    return job


def submit_locked_job(fed: FederationHarness) -> int:
    """Submit a job to cluster a, let cluster b lock it without starting it, and return its ID."""
    job = fed.a.submit()
    fed.deliver_all()
    fed.b.schedule()
    fed.deliver_all()
    assert fed.a.job(job).federation.phase is FederationPhase.LENT
    return job

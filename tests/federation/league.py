"""Clusters of a federation that live through commands alone; their letters travel as bytes, when a test says so."""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from flurm.bridge.context import Context
from flurm.bridge.federation.reading import word_of
from flurm.bridge.federation.writing import message_of, sync_for
from flurm.bridge.jobs.hooks import Verdict
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, RuleFailed
from flurm.core.federation import post, rules
from flurm.core.records.cluster import Settings
from flurm.core.records.letters import Lock
from flurm.core.records.registry import Federation, Site
from flurm.sched.admission import admitted
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from protocol.messages import BufferItem
from protocol.siblings import pack_item, unpack_item
from protocol.versions import Version
from tests.core.world import World

ACTIVE, INACTIVE, DRAIN = 1, 2, 17
BLOBS = {hashlib.sha256(each).hexdigest(): each for each in (b"#!/bin/sh\ntrue\n", b"A=1\0B=\xff")}
SCRIPT, ENVIRONMENT = BLOBS


class Parcel(NamedTuple):
    """What a line has sent in one round."""

    upto: int
    items: list[tuple[int, object, BufferItem]]


class Member(World):
    """One of them: a node of `cpus` CPUs. It has a feature of its own name."""

    def __init__(self, name: str, number: int, cpus: int = 2, **settings) -> None:
        self.name, self.number = name, number
        self.config, self.plugins = Config(), lambda record, job, context: Verdict()
        own = {"default_memory_per_cpu_mib": 100 * number, "requeue_delay_s": 0} | settings
        super().__init__(nodes=1, cpus=cpus, settings=Settings(cluster_name=name, **own))

    def do(self, command):
        reply = super().do(c.decode(c.encode(command)))
        failed = [each.traceback for each in self.effects if isinstance(each, RuleFailed)]
        assert not failed, failed[0]
        return reply

    def try_submit(self, *more, **asked):
        batch = {} if "response_port" in asked else {"digest": SCRIPT, "environment_digest": ENVIRONMENT}
        return super().try_submit(*more, **{"min_cpus": 2, "work_dir": "/"} | batch | asked)

    def schedule(self) -> list[int]:
        before = set(self.cluster.active)
        may = admitted(self.cluster, queue_order(self.cluster, self.now_s), lambda uid: frozenset())
        decided = plan(may.cluster, may.order, self.now_s).command(self.cluster, self.now_s)
        self.do(decided.with_(outlooks=(*decided.outlooks, *may.outlooks)))
        return sorted(set(self.cluster.active) - before)

    def tend(self) -> None:
        if rules.is_due(self.cluster, self.now_s):
            self.do(c.TendFederation(now_s=self.now_s))

    def restart(self) -> None:
        self.cluster = snapshot.load(snapshot.dump(self.cluster))

    def has(self, job_id: int) -> bool:
        return job_id in self.cluster.jobs

    def context(self, version: int) -> Context:
        def introduce(contents):
            return [hashlib.sha256(each).hexdigest() for each in contents], {}

        return Context(
            self.cluster, version, 0, 0, self.now_s, self.config, read_blob=BLOBS.__getitem__, introduce_blobs=introduce
        )


class League:
    """Members by name, also as attributes. Unless they are `numbered`, letters arrive as those of a slurmctld do."""

    def __init__(self, names: str = "ab", version: int = Version.V24_11, *, numbered: bool = True, **settings) -> None:
        self.version, self.numbered = version, numbered
        self.members = {name: Member(name, number, **settings) for number, name in enumerate(names, 1)}
        vars(self).update(self.members)
        self.states = dict.fromkeys(names, ACTIVE)
        self.announce()

    def announce(self, *to: Member) -> None:
        """These, or all, learn who is a member now: who has one of the `states`."""
        sites = [
            Site(name, federation="all", fed_id=each.number, fed_state=self.states[name], features=(name,))
            if name in self.states
            else Site(name)
            for name, each in self.members.items()
        ]
        for each in to or self.members.values():
            each.do(c.ChangeRegistry(each.cluster.registry.version, (Federation("all"), *sites), now_s=each.now_s))

    def wait(self, seconds: int) -> None:
        for each in self.members.values():
            each.now_s += seconds
            each.tend()

    def write(self, sender: Member, to: Member, most: int = 100) -> Parcel:
        context, letters = sender.context(self.version), post.waiting(sender.cluster, to.number, most)
        items = [(each, message_of(each, to.number, context)) for each in letters]
        packed = [(letter.number, letter.word, pack_item(item, self.version)) for letter, item in items if item]
        return Parcel(letters[-1].number if letters else 0, packed)

    def deliver(self, parcel: Parcel, sender: Member, to: Member) -> c.Delivered:
        """What the sender is to be told."""
        answers = []
        for number, word, packed in parcel.items:
            is_done = self.hear(packed, sender, to) == Done()
            answers += [(number, word.job_id, is_done)] if isinstance(word, Lock) else []
        return c.Delivered(to.number, parcel.upto, tuple(answers), now_s=sender.now_s)

    def hear(self, packed: BufferItem, sender: Member, to: Member):
        number, word = word_of(unpack_item(packed, self.version), to.context(self.version), to.plugins)
        return to.do(c.hearing(sender.number, [(number * self.numbered, word)], to.now_s))

    def carry(self, sender: Member, to: Member) -> None:
        """All letters arrive, and are confirmed."""
        while post.waiting(sender.cluster, to.number):
            sender.do(self.deliver(self.write(sender, to), sender, to))

    def lose(self, sender: Member, to: Member) -> None:
        """All letters are gone, as those of a slurmctld to a sibling that is away."""
        sender.do(c.Delivered(to.number, sender.cluster.last_letter, now_s=sender.now_s))

    def listing(self, sender: Member, to: Member) -> BufferItem:
        sender.do(c.Delivered(to.number, now_s=sender.now_s))
        return pack_item(sync_for(to.number, sender.context(self.version)), self.version)

    def sync(self, sender: Member, to: Member) -> None:
        self.carry(sender, to)
        self.hear(self.listing(sender, to), sender, to)

    def talk(self) -> None:
        """Until nobody has anything to say."""
        while pairs := [(a, b) for a, b in self.pairs if a.cluster.federation and post.waiting(a.cluster, b.number)]:
            for sender, to in pairs:
                self.carry(sender, to)

    def start_on(self, member: Member) -> list[int]:
        """Have a sibling claim what it has room for, and start that."""
        self.talk()
        member.schedule()
        self.talk()
        started = member.schedule()
        self.talk()
        return started

    @property
    def pairs(self) -> list[tuple[Member, Member]]:
        return [(a, b) for a in self.members.values() for b in self.members.values() if a is not b]

"""A Raft cluster whose members have storage identities, and whose disks can be wiped or rolled back."""

import itertools

from msgspec.structs import replace

from flurm.raft.limits import Limits, Timing
from tests.support.raft.cluster import RaftCluster, RaftHost

PAST_TIMEOUT_MS = Timing().probe_timeout_ms + 1_000


class WipeableCluster(RaftCluster):
    """Members with storage identities, except those in `legacy`, whose storage is that of an earlier release."""

    def __init__(self, voters, legacy="", **options):
        self.legacy, self._ids = legacy, itertools.count()
        super().__init__(voters, limits=Limits(message_entries=1, window_messages=1, kept_entries=0), **options)

    def start(self, name):
        if name not in self.legacy:
            self.hosts[name].recovery = replace(self.hosts[name].recovery, new_storage_id=str(next(self._ids)))
        super().start(name)

    def wipe(self, name):
        old = self.hosts[name]
        self.hosts[name] = RaftHost(name, old.initial_configuration, old.limits, old.timing)
        self.start(name)

    def copy_disk(self, name):
        """Return a member's log, hard state and hints, for `restart_from`."""
        host = self.hosts[name]
        return list(host.disk), host.hard_state, host.server.hints()

    def restart_from(self, name, disk, hard_state, hints):
        host = self.hosts[name]
        host.disk, host.hard_state = disk, hard_state
        host.restart()
        host.recovery = replace(host.recovery, hints=hints)
        self.start(name)

    def commit(self, *payloads):
        self.propose(self.leaders[0], *payloads)
        self.run(100)

    def not_voting(self):
        return "".join(name for name in self.hosts if self[name].status().not_voting)


def cluster_led_by_a(voters="abc", **options):
    cluster = WipeableCluster(voters, **options)
    cluster.run(PAST_TIMEOUT_MS)
    cluster.elect("a")
    return cluster


def cluster_with_entry_missing_on_c(**options):
    cluster = cluster_led_by_a(**options)
    cluster.isolated = {"c"}
    cluster.commit(b"job")
    assert cluster.hosts["a"].commands == [b"job"]
    return cluster

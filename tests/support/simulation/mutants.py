"""Deliberate one-line bugs that the cluster simulation must detect. See mutants.md."""

import itertools
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from actors.state_manager import StateManager
from flurm.accounting.gaps import LostRange
from flurm.controller.accounting.recovery import HistoryRecovery
from flurm.controller.agent import node_probes
from flurm.controller.rpc.dispatch import RpcService
from flurm.core import request_dedup, snapshot
from flurm.core.commands import SubmitJob
from flurm.core.jobs import lifecycle
from flurm.core.policy.limit_usage import LimitUsage
from flurm.core.records import tables
from flurm.raft import election, following, joining, replication
from flurm.raft.limits import Timing
from flurm.raft.messages import AppendReply
from flurm.raft.records import HardState, StorageIdentity, StorageState
from flurm.storage.hard_state import HardStateFile
from flurm.storage.segments import SegmentLog

Patch = pytest.MonkeyPatch
Mutant = Callable[[Patch], None]


def commits_without_quorum(patch: Patch) -> None:
    """Make a leader commit an entry, and reply to clients, as soon as it is on its own disk."""

    def advance_commit(member: Any) -> None:
        if member.durable_index > member.commit_index and member.log.term_at(member.durable_index) == member.term:
            member.commit(member.durable_index)

    patch.setattr(replication, "advance_commit", advance_commit)


def acknowledges_before_it_is_durable(patch: Patch) -> None:
    """Make a follower acknowledge entries that are not on its disk yet."""

    def acknowledge(member: Any) -> None:
        if member.leader is not None and member.leader != member.member:
            index = member.following.verified_index
            member.send(
                member.leader, AppendReply(member.member, member.term, True, index, round=member.following.round)
            )

    patch.setattr(following, "acknowledge", acknowledge)


def does_not_sync(patch: Patch) -> None:
    """Make the log report entries as durable without syncing the file."""
    patch.setattr(SegmentLog, "_sync", lambda self, segment: None)


def votes_twice(patch: Patch) -> None:
    """Make a member grant its vote to every candidate in a term."""
    original = election.handle_request_vote

    def request_vote(member: Any, request: Any) -> None:
        if member.hard_state.voted_for not in (None, member.member):
            member.hard_state = HardState(member.term, None)
        original(member, request)

    patch.setattr(election, "handle_request_vote", request_vote)


def forgets_its_vote(patch: Patch) -> None:
    """Make a member lose its vote and fall back one term on restart."""
    original = HardStateFile.load
    patch.setattr(HardStateFile, "load", lambda self: HardState(max(original(self).term - 1, 0), None))


def votes_for_stale_log(patch: Patch) -> None:
    """Make a member vote for candidates whose log is behind its own."""
    patch.setattr(election, "log_is_current", lambda member, request: True)


def applies_differently_on_followers(patch: Patch) -> None:
    """Make a job submission produce a different state on followers than on the leader."""
    original = StateManager._apply_batch

    def apply_all(self: Any, state: Any, entries: Any, tokens: Any) -> None:
        original(self, state, entries, tokens)
        if not state.is_active_leader and any(b"SubmitJob" in entry.payload for entry in entries):
            state.cluster = state.cluster.with_(next_job_id=state.cluster.next_job_id + 1)

    patch.setattr(StateManager, "_apply_batch", apply_all)


def skips_deduplication(patch: Patch) -> None:
    """Make a resent request execute again."""
    patch.setattr(request_dedup, "get_cached_reply", lambda cluster, request_id: None)


def snapshots_without_dedup_table(patch: Patch) -> None:
    """Make snapshots lose the table of requests that were already answered."""
    original = snapshot.load
    empty = {"replies": snapshot.Map(), "reply_order": snapshot.Map(), "reply_count": 0}
    patch.setattr(snapshot, "load", lambda data: original(data).with_(**empty))


def followers_store_no_scripts(patch: Patch) -> None:
    """Make followers discard job scripts and environments."""
    original = StateManager._store_blobs

    def store_blobs(self: Any, *batch: Any) -> None:
        is_leader = self.system.env.published.is_active_leader
        original(self, *(command for command in batch if is_leader or not isinstance(command, SubmitJob)))

    patch.setattr(StateManager, "_store_blobs", store_blobs)


def frees_nodes_before_they_are_clean(patch: Patch) -> None:
    """Make a job release its resources when it ends, before its nodes confirm the cleanup."""
    original = lifecycle.finish

    def finish(cluster: Any, job: Any, event: str, now_s: int, **kwargs: Any) -> Any:
        outcome = original(cluster, job, event, now_s, **kwargs)
        after = outcome.cluster
        for name in job.node_names:
            after = lifecycle.vacate_node(after, after.jobs[job.id], after.nodes[name], now_s)
        return outcome._replace(cluster=after)

    patch.setattr(lifecycle, "finish", finish)


def skips_an_entry(patch: Patch) -> None:
    """Make followers occasionally skip a batch of committed entries."""
    original, count = StateManager._apply_batch, itertools.count()

    def apply_all(self: Any, state: Any, entries: Any, tokens: Any) -> None:
        if next(count) % 97 == 96 and not state.is_active_leader:
            state.index = entries[-1].index
            return
        original(self, state, entries, tokens)

    patch.setattr(StateManager, "_apply_batch", apply_all)


def reads_without_confirming_leadership(patch: Patch) -> None:
    """Make a controller serve linearizable reads without confirming that it still leads."""
    patch.setattr(RpcService, "_read_barrier", lambda self, exchange, system: ())


def trusts_its_lease_too_long(patch: Patch) -> None:
    """Extend a leader's lease, if enabled, to the whole time that it can lead without any reply."""

    def lease_ms(timing: Timing) -> int:
        return 0 if timing.clock_drift_bound is None else 2 * timing.election_ms[1]

    patch.setattr(Timing, "lease_ms", property(lease_ms))


def votes_with_a_wiped_disk(patch: Patch) -> None:
    """Make a member with empty storage take part in elections at once, as on the first start of a cluster."""

    def identify_storage(member: Any, new_id: str) -> None:
        identity = member.hard_state.identity or StorageIdentity(new_id, member.member, StorageState.BOOTSTRAP)
        member.hard_state = member.saved = replace(member.hard_state, identity=identity)

    patch.setattr(joining, "identify_storage", identify_storage)


def skips_history_that_peers_still_hold(patch: Patch) -> None:
    """Make a controller give up the accounting records that it lacks, without asking for its peers' queues."""
    patch.setattr(HistoryRecovery, "find_gap_source", lambda self, outbox, after, upto: LostRange(upto))


def marks_nodes_down_without_asking_peers(patch: Patch) -> None:
    """Make a leader mark silent nodes down as a single controller does."""
    patch.setattr(node_probes, "other_voters", lambda env: [])


def ignores_limits(patch: Patch) -> None:
    """Make the scheduler start jobs regardless of association and QOS limits."""
    patch.setattr(LimitUsage, "find_violation", lambda self, limits, job_usage: None)


def keeps_counting_finished_jobs(patch: Patch) -> None:
    """Make jobs count against submit limits for ever."""
    original = tables._update_submitted
    patch.setattr(tables, "_update_submitted", lambda cluster, jobs: original(cluster, [j for j in jobs if j[1] > 0]))


ALL: tuple[Mutant, ...] = (
    commits_without_quorum,
    does_not_sync,
    votes_twice,
    forgets_its_vote,
    applies_differently_on_followers,
    snapshots_without_dedup_table,
    followers_store_no_scripts,
    frees_nodes_before_they_are_clean,
    skips_an_entry,
    votes_for_stale_log,
    acknowledges_before_it_is_durable,
)
NEEDED_FAULTS: dict[Mutant, str] = {votes_twice: "rivals", acknowledges_before_it_is_durable: "blackout"}
"""The mutants that seldom show without a certain fault. Their tests skip the plans that lack it."""
LEADER_CHANGE: dict[Mutant, str] = {
    skips_deduplication: "was submitted once and exists as",
    reads_without_confirming_leadership: "stale read",
    trusts_its_lease_too_long: "stale read",
}
"""The mutants that show only in a request during a change of leader, with the expected violation."""
SITE: dict[Mutant, tuple[str | None, str]] = {
    votes_with_a_wiped_disk: ("wipe_laggard", "without acknowledged jobs|differs from the other|assigned to both"),
    skips_history_that_peers_still_hold: ("history_gap", "accounting history of .* lacks jobs"),
    marks_nodes_down_without_asking_peers: ("leader_node_cut", "was marked down although"),
    ignores_limits: (None, "exceed the limit"),
    keeps_counting_finished_jobs: (None, "count against submit limits"),
}
"""The mutants that only the simulated site detects, with the fault that exposes each and the expected violation."""

"""The outbox of messages to siblings. It is replicated, so a new leader resends unacknowledged messages."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.federation import JobFederationState, Membership
from flurm.core.records.federation_messages import OfferJob, OutboxEntry, SiblingChannel, UpdateCopy, VerbatimMessage
from flurm.core.records.jobs import Job

MAX_QUEUED_MESSAGES = 10_000
"""With this many queued messages, a sibling is sent only essential ones."""
_EMPTY_CHANNEL = SiblingChannel()
_TIME_SHIFT_BITS = 24
"""Sequence numbers start at the time shifted by this many bits, so they increase even after a restore or a loss of
state.
"""


def federation_of(cluster: Cluster) -> Membership:
    """Return the cluster's federation membership, which must exist."""
    assert cluster.federation is not None
    return cluster.federation


def fed_state_of(job: Job) -> JobFederationState:
    """Return the job's federation state, which must exist."""
    assert job.federation is not None
    return job.federation


def get_channel(cluster: Cluster, sibling: int) -> SiblingChannel:
    """Return the state of the message channel to a sibling."""
    return cluster.sibling_channels.get(sibling, _EMPTY_CHANNEL)


def update_channel(cluster: Cluster, sibling: int, **changes: object) -> Cluster:
    """Return the cluster with the given fields of a sibling's channel replaced."""
    return cluster.with_(
        sibling_channels=cluster.sibling_channels.set(sibling, get_channel(cluster, sibling).with_(**changes))
    )


def advance_sequence(cluster: Cluster, now_s: int) -> Cluster:
    """Raise the federation message sequence number to at least a value derived from the time.

    The numbers then increase even after a restore or a loss of state.
    """
    return cluster.with_(last_sibling_message=max(cluster.last_sibling_message, now_s << _TIME_SHIFT_BITS))


def send(cluster: Cluster, sibling: int, message: VerbatimMessage | OfferJob | UpdateCopy) -> Cluster:
    """Queue a message for a federation sibling under the next sequence number. Ignore non-members."""
    if sibling not in federation_of(cluster).members:
        return cluster
    position, sequence = get_channel(cluster, sibling).end, cluster.last_sibling_message + 1
    messages = cluster.sibling_outbox.set(_message_key(sibling, position), OutboxEntry(sequence, message))
    return update_channel(
        cluster.with_(sibling_outbox=messages, last_sibling_message=sequence), sibling, end=position + 1
    )


def is_full(cluster: Cluster, sibling: int) -> bool:
    """Return whether so many messages await a federation sibling that it gets only essential ones."""
    channel = get_channel(cluster, sibling)
    return channel.end - channel.first >= MAX_QUEUED_MESSAGES


def peek_messages(cluster: Cluster, sibling: int, limit: int = 1) -> list[OutboxEntry]:
    """Return up to `limit` of the oldest unacknowledged messages for a sibling."""
    channel = get_channel(cluster, sibling)
    return [
        cluster.sibling_outbox[_message_key(sibling, position)]
        for position in range(channel.first, min(channel.end, channel.first + limit))
    ]


def has_unacked_up_to(cluster: Cluster, sibling: int, sequence: int) -> bool:
    """Return whether a sibling has an unacknowledged message with at most this sequence number."""
    return any(entry.number <= sequence for entry in peek_messages(cluster, sibling))


def acknowledge(cluster: Cluster, sibling: int, sequence: int) -> Cluster:
    """Drop the messages that a federation sibling confirmed up to `sequence`, and mark it as on time."""
    channel, messages = get_channel(cluster, sibling), cluster.sibling_outbox.mutate()
    first = channel.first
    while first < channel.end and messages[_message_key(sibling, first)].number <= sequence:
        del messages[_message_key(sibling, first)]
        first += 1
    return update_channel(cluster.with_(sibling_outbox=messages.finish()), sibling, first=first, is_late=False)


def remove_channel(cluster: Cluster, sibling: int) -> Cluster:
    """Delete a sibling's channel and all its queued messages."""
    cluster = acknowledge(cluster, sibling, cluster.last_sibling_message)
    return cluster.with_(sibling_channels=cluster.sibling_channels.delete(sibling))


def _message_key(sibling: int, position: int) -> int:
    """Pack a queue position and a sibling's id into a key of the outgoing federation message table."""
    return position << 6 | sibling

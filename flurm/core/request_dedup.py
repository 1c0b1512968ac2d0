"""Request deduplication: a repeated request gets the stored reply and changes nothing.

A controller that forwards a request to the leader resends it if the leader dies before replying. It cannot know whether
the first attempt was committed, so both carry the same id and the reply is cached in the replicated state.

The cache also prevents replay attacks. A controller rejects credentials that it has seen, but does not know those seen
by other controllers or before its own restart. A request's id is therefore the id of its MUNGE credential.

A reply is cached for as long as its credential may be valid. The newest `MIN_CACHED_REPLIES`, far more than can be in
flight, never expire. Above `MAX_CACHED_REPLIES` (400 changes per second for ten minutes), the oldest are evicted early.
"""

from immutables import Map

from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Reply
from flurm.core.records.cluster import Cluster

MIN_CACHED_REPLIES = 16_384
MAX_CACHED_REPLIES = 250_000
REPLY_TTL_S = 600
"""A credential is valid for five minutes by its issuer's clock, which may be five minutes ahead."""
_BLOCK_MASK = 63
"""Replies share one timestamp per block of 64: that of the block's last reply."""


def get_cached_reply(cluster: Cluster, request_id: str) -> Reply | None:
    """Return the earlier reply to a request, or None if the request is new or has no id."""
    return cluster.replies.get(request_id) if request_id else None


def cache_reply(cluster: Cluster, request_id: str, reply: Reply, now_s: int) -> dict[str, object]:
    """Return the `Cluster` field changes that cache a reply for retries and evict expired replies."""
    if not request_id:
        return {}
    sequence = cluster.reply_count
    replies = cluster.replies.set(request_id, reply)
    request_ids = cluster.reply_order.set(sequence, request_id)
    times, evicted = age_replies(cluster, len(request_ids), now_s)
    for oldest in evicted:
        replies, request_ids = replies.delete(request_ids[oldest]), request_ids.delete(oldest)
        times = times.delete(oldest) if oldest in times else times
    return {"replies": replies, "reply_order": request_ids, "reply_times_s": times, "reply_count": sequence + 1}


@versioned
def age_replies(cluster: Cluster, count: int, now_s: int) -> tuple[Map[int, int], list[int]]:
    """Return the reply cache's updated timestamps and the sequence numbers of the replies to evict.

    `count` is the size of the request deduplication cache including the reply being added.
    """
    sequence, times = cluster.reply_count, cluster.reply_times_s
    times = times.set(sequence, now_s) if sequence & _BLOCK_MASK == _BLOCK_MASK else times
    return times, _select_evictions(times, sequence - count + 1, count, now_s)


def _select_evictions(times: Map[int, int], first: int, count: int, now_s: int) -> list[int]:
    """Return the sequence numbers of up to two old replies to evict from the deduplication cache.

    `first` is the oldest of the `count` cached replies. Evicting two for each insertion lets the cache shrink after a
    burst.
    """
    evicted: list[int] = []
    for sequence in (first, first + 1):
        remaining = count - len(evicted)
        if remaining > MIN_CACHED_REPLIES and (
            remaining > MAX_CACHED_REPLIES or now_s - times.get(sequence | _BLOCK_MASK, 0) > REPLY_TTL_S
        ):
            evicted.append(sequence)
    return evicted

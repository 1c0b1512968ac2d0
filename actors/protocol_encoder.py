"""The protocol encoder actor, which owns the cache of encoded records.

Calls: "status" -> dict.
Infos: "sweep" evicts listings that are unused or whose jobs are gone, and trims the heap.
"reset" replaces the cache after a hot upgrade.
Continue: "populate" fills the acceptor pool. The encoder starts last, so the decoder and the cache exist by then.
Effects: sets `Published.response_cache`. A job is encoded once per version and reused in later listings.
"""

import sys
from typing import Any

from flurm.bridge.info.response_cache import ResponseCache
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.published import Published
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.portable import kernel

SWEEP_INTERVAL_S = 30.0
SMALL_JOB_COUNT = 2000
"""With fewer jobs, trimming the heap takes about a millisecond."""
_ENCODING_PACKAGES = ("flurm.bridge.", "flurm.core.policy.")


class ProtocolEncoder(GenServer[ControllerEnvironment]):
    """An actor that publishes and prunes the cache of records encoded for Slurm's info replies.

    An encoding is valid until its record changes.
    """

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Publish an empty response cache, schedule its pruning and queue the connection handlers' start."""
        cache = _publish_empty_cache(self.system.env.published)
        self.send_after(SWEEP_INTERVAL_S, "sweep")
        return Ok(cache, continue_="populate")

    def handle_continue(self, what: Any, state: ResponseCache) -> NoReply:
        """Start the minimum number of connection handlers, now that the decoder and the cache exist."""
        for _ in range(self.system.env.service.pool.min_size):
            self.system.start_child("flurm_acceptor_pool", {})
        return NoReply(state)

    def handle_call(self, request: Any, sender: Sender, state: ResponseCache) -> Reply:
        """Answer any request with the size of the response cache."""
        return Reply(self.format_status(state), state)

    def handle_info(self, message: Any, state: ResponseCache) -> NoReply:
        """Replace the response cache, or prune it and release free memory."""
        if message == "reset":
            state = _publish_empty_cache(self.system.env.published)
        elif message == "sweep":
            cluster = self.system.env.published.known_cluster
            if cluster is not None:
                with self.system.env.failures.guard("pruning the cache of encoded job records"):
                    state.sweep(cluster)
                    _trim_heap(state, len(cluster.jobs))
            self.send_after(SWEEP_INTERVAL_S, "sweep")
        return NoReply(state)

    def code_change(self, old_vsn: Any, state: ResponseCache, extra: Any) -> ResponseCache:
        """Discard the cache after a hot upgrade, because the new code may build other records."""
        self.info(self.pid, "reset")
        return state

    def runs_code_of(self, state: ResponseCache) -> tuple[str, ...]:
        """Return the modules whose results the cache may hold."""
        return tuple(name for name in sys.modules.copy() if name.startswith(_ENCODING_PACKAGES))

    def format_status(self, state: ResponseCache) -> Any:
        """Return the size of the response cache."""
        return {"forms": state.size}


def _publish_empty_cache(published: Published) -> ResponseCache:
    """Replace the response cache that connection handlers use, and return the new one."""
    cache = published.response_cache = ResponseCache(lambda: published.known_cluster)
    return cache


def _trim_heap(cache: ResponseCache, job_count: int) -> None:
    """Return freed memory to the OS if there are few jobs, or once their number has fallen to half of its peak.

    The memory would otherwise stay resident. Trimming blocks threads that allocate, so a large heap is seldom trimmed.
    """
    cache.peak_job_count = max(cache.peak_job_count, job_count)
    if job_count < SMALL_JOB_COUNT or 2 * job_count <= cache.peak_job_count:
        cache.peak_job_count = job_count
        kernel.trim_heap()

"""Protocol encoder: owns the kept wire forms of records.

Infos    "sweep": drop listings that nobody asks for, or whose jobs are gone; give back the heap after a large purge
Continue "populate": fill the acceptor pool; the encoder is the last to start, so decoder and forms are there
Calls    "status" -> dict
Effects  publishes the term "kept": a job's bytes are packed once per version and copied into the next listing
"""

from __future__ import annotations

from typing import Any

from actors.environment import ControllerEnvironment
from flurm.bridge.shown.kept import KeptForms
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.portable import kernel

SWEEP_S = 30.0
MANY_JOBS = 2000


class ProtocolEncoder(GenServer[ControllerEnvironment]):
    """Keeps what has been packed, as long as the record it was packed from is the current one."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        kept = KeptForms()
        self.system.env.published.kept = kept
        self.send_after(SWEEP_S, "sweep")
        return Ok(kept, continue_="populate")

    def handle_continue(self, what: Any, state: KeptForms) -> NoReply:
        for _ in range(self.system.env.service.pool.usual):
            self.system.start_child("flurm_acceptor_pool", {})
        return NoReply(state)

    def handle_call(self, request: Any, sender: Sender, state: KeptForms) -> Reply:
        return Reply(self.format_status(state), state)

    def handle_info(self, message: Any, state: KeptForms) -> NoReply:
        if message == "sweep":
            cluster = self.system.env.published.known_cluster
            if cluster is not None:
                with self.system.env.failures.of("pruning the cache of encoded job records"):
                    state.sweep(cluster)
                    _give_back(state, len(cluster.jobs))
            self.send_after(SWEEP_S, "sweep")
        return NoReply(state)

    def format_status(self, state: KeptForms) -> Any:
        return {"forms": state.size}


def _give_back(kept: KeptForms, jobs: int) -> None:
    """What a rush has freed stays resident otherwise. Not at every sweep: threads that want memory wait meanwhile."""
    kept.most_jobs = max(kept.most_jobs, jobs)
    if kept.most_jobs - jobs >= max(jobs, MANY_JOBS):
        kept.most_jobs = jobs
        kernel.give_back_heap()

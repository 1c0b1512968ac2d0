"""A cluster with burst buffers on the tests' own clock; the script's functions end when a test says so."""

from __future__ import annotations

from flurm.bridge.shown.jobs import job_info
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.deadlines import due
from flurm.core.records.buffers import Function, Pool
from protocol.versions import NEWEST
from tests.core.site import Site

MIB = 1 << 20
FAST = Pool("fast", 10 * MIB, MIB)


class Depot(Site):
    """Two nodes, and the pool fast of 10 MiB. `terms` are fields of `BufferTerms`."""

    def __init__(self, *lines: str, pools: tuple[Pool, ...] | None = (FAST,), **terms: object) -> None:
        super().__init__("BurstBufferType=burst_buffer/lua", "DefMemPerCPU=100", *lines)
        settings = self.cluster.settings
        assert settings.buffers is not None
        self.cluster = self.cluster.with_(
            settings=settings.with_(buffers=settings.buffers.with_(**terms), requeue_delay_s=0)
        )
        self.after()
        if pools is not None:
            self.answer(None, pools=pools)

    def ask(self, mib: int = 1, **asked: object) -> int:
        """Submit a job with a buffer, and have the scheduler look at it."""
        job = self.submit(burst_buffer="#BB_LUA", buffer_pool="fast" if mib else None, buffer_bytes=mib * MIB, **asked)
        self.schedule()
        return job

    def after(self, seconds: int = 0) -> None:
        """Let time pass, and do what is due."""
        self.now_s += seconds
        for command in due(self.cluster, self.now_s).commands(self.now_s):
            self.do(command)

    def calling(self, job: int | None) -> str | None:
        """The function that runs for a job, or for none."""
        run = self._run(job)
        return run and run.kind.removeprefix("slurm_bb_")

    def _run(self, job: int | None):
        runs = [run for run in self.cluster.programs.values() if run.kind in set(Function)]
        (run,) = [run for run in runs if (run.job and run.job.id) == job] or [None]
        return run

    def answer(self, job: int | None, **said: object) -> None:
        """That function ends."""
        assert self.do(c.BufferCallDone(self._run(job).id, now_s=self.now_s).with_(**said)) == Done()

    def until(self, job: int, function: str | None = None) -> list[str]:
        """Functions end well until this one runs, or none does; those that have."""
        ended = []
        while (name := self.calling(job)) != function:
            assert name is not None, ended
            self.answer(job)
            ended.append(name)
        return ended

    def run(self, mib: int = 1, **asked: object) -> int:
        """A job that runs with its buffer."""
        job = self.ask(mib, **asked)
        self.until(job)
        assert self.schedule() == [job]
        self.until(job)
        return job

    def shown(self, job: int) -> str:
        """The state of its buffer, and its reason."""
        info = job_info(self.cluster, self.job(job), NEWEST, 0, str)
        return f"{info.burst_buffer_state} {info.state_desc or self.job(job).reason}"

    @property
    def used_mib(self) -> int:
        return sum(pool.used for pool in self.cluster.pools.known or ()) // MIB

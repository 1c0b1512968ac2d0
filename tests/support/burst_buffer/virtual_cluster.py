"""A virtual-time cluster with burst buffers, in which the test decides when each Lua function returns."""

from flurm.bridge.info.jobs import job_info
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.burst_buffer import BufferFunction, BufferPool
from protocol.versions import NEWEST
from tests.support.core.configured_site import ConfiguredSite

MIB = 1 << 20
FAST_POOL = BufferPool("fast", 10 * MIB, MIB)


class BurstBufferSite(ConfiguredSite):
    """A two-node cluster with a 10 MiB pool named "fast". `buffer_settings` are fields of `BurstBufferSettings`."""

    def __init__(
        self, *lines: str, pools: tuple[BufferPool, ...] | None = (FAST_POOL,), **buffer_settings: object
    ) -> None:
        super().__init__("BurstBufferType=burst_buffer/lua", "DefMemPerCPU=100", *lines)
        settings = self.cluster.settings
        assert settings.buffers is not None
        self.cluster = self.cluster.with_(
            settings=settings.with_(buffers=settings.buffers.with_(**buffer_settings), requeue_delay_s=0)
        )
        self.advance_time()
        if pools is not None:
            self.finish_call(None, pools=pools)

    def submit_with_buffer(self, mib: int = 1, **spec: object) -> int:
        """Submit a job with a buffer of `mib` MiB, run the scheduler and return the job ID."""
        job = self.submit(burst_buffer="#BB_LUA", buffer_pool="fast" if mib else None, buffer_bytes=mib * MIB, **spec)
        self.schedule()
        return job

    def advance_time(self, seconds: int = 0) -> None:
        """Advance the clock and apply the commands that are due."""
        self.now_s += seconds
        for command in find_due_work(self.cluster, self.now_s).commands(self.now_s):
            self.do(command)

    def running_function(self, job: int | None) -> str | None:
        """Return the name of the Lua function running for `job`, or None if there is none.

        Pass None as `job` for functions that belong to no job.
        """
        run = self._find_run(job)
        return run and run.kind.removeprefix("slurm_bb_")

    def _find_run(self, job: int | None):
        runs = [run for run in self.cluster.programs.values() if run.kind in set(BufferFunction)]
        (run,) = [run for run in runs if (run.job and run.job.id) == job] or [None]
        return run

    def finish_call(self, job: int | None, **result: object) -> None:
        """Complete the job's running Lua function with the given result fields."""
        assert self.do(c.BufferCallDone(self._find_run(job).id, now_s=self.now_s).with_(**result)) == Done()

    def finish_calls_until(self, job: int, function: str | None = None) -> list[str]:
        """Complete the job's calls successfully until `function` (or nothing) runs; return their names."""
        completed = []
        while (name := self.running_function(job)) != function:
            assert name is not None, completed
            self.finish_call(job)
            completed.append(name)
        return completed

    def run_with_buffer(self, mib: int = 1, **spec: object) -> int:
        """Submit a job with a buffer, stage it in, start it and return its ID."""
        job = self.submit_with_buffer(mib, **spec)
        self.finish_calls_until(job)
        assert self.schedule() == [job]
        self.finish_calls_until(job)
        return job

    def buffer_status(self, job: int) -> str:
        """Return the job's burst buffer state and its reason, separated by a space."""
        info = job_info(self.cluster, self.job(job), NEWEST, 0, str)
        return f"{info.burst_buffer_state} {info.state_desc or self.job(job).reason}"

    @property
    def used_mib(self) -> int:
        return sum(pool.used for pool in self.cluster.pools.known or ()) // MIB

"""The main program inside one side's namespaces, which starts the controllers and runs the phases."""

import asyncio
import contextlib
import functools
import os
import signal
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace

from bench.site_load import phases, throughput
from bench.site_load.driver import Driver
from bench.site_load.isolation import set_up_namespaces
from bench.site_load.options import BASELINE, STAGES, Options
from bench.site_load.results import load_results
from bench.site_load.sides import Flurm, Slurm
from bench.site_load.site import Site

Phase = Callable[[Driver], Awaitable[None]]


def plan_phases(side: str, stage: str, options: Options) -> dict[str, Phase]:
    """Return the phases that a side runs in a stage, in order."""
    plan: dict[str, Phase] = {"setup": phases.setup}
    for name in filter(STAGES[stage].__contains__, options.phases):
        plan[name] = getattr(phases, name, None) or getattr(throughput, name)
        if (name, side) == ("busy", "slurmctld"):
            for value in options.sched_min_interval[1:]:
                plan[f"busy@{value}"] = functools.partial(phases.repeat_busy, sched_min_interval=value)
    return plan


class ElectionCounter:
    """Counts the Raft elections in each phase, except those that the benchmark causes."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._term: int | None = None  # The term in which the first controller is known to lead.

    @contextlib.asynccontextmanager
    async def counting(self) -> AsyncIterator[None]:
        """Make the first controller the leader, and record the elections since then or since the last block."""
        side = self._driver.side
        term, self._term = self._term, None
        if not isinstance(side, Flurm) or side.options.controllers == 1 or self._driver.phase == "restart":
            yield
            return
        if term is None:
            await side.make_first_leader()
            term = await side.raft_term()
        try:
            yield
        finally:
            elections = await side.raft_term() - term
            self._driver.record("elections", elections)
            self._term = None if elections else term


@contextlib.asynccontextmanager
async def _profiling(driver: Driver) -> AsyncIterator[None]:
    """Sample the stacks of the thread that holds the GIL into PHASE.stacks, if FLURM is to be profiled."""
    side, options = driver.side, driver.options
    if not options.py_spy or not isinstance(side, Flurm) or driver.phase == "restart":
        yield
        return
    arguments = f"--gil --nonblocking --threads -r {options.py_spy_rate} -f raw -o {driver.phase}.stacks -p {side.pid}"
    profiler = side.spawn("py-spy", f"{options.py_spy} record {arguments}")
    try:
        yield
    finally:
        profiler.send_signal(signal.SIGINT)
        await asyncio.to_thread(profiler.wait)


async def run_side(driver: Driver) -> None:
    """Start the daemons and run all phases. A failed phase ends the run only if the others depend on it."""
    side, options, results = driver.side, driver.options, driver.results
    timeout_s = options.scale_timeout(300) + options.seconds + options.short_seconds
    await driver.nodes.listen()
    side.write_slurm_config(options.sched_min_interval[0])
    await side.prepare()
    await asyncio.wait_for(side.start_controllers(), timeout_s)
    elections = ElectionCounter(driver)
    for name, phase in plan_phases(results.side, results.stage, options).items():
        driver.phase = name
        try:
            async with elections.counting(), _profiling(driver), asyncio.timeout(timeout_s):
                await phase(driver)
            driver.nodes.raise_failure()
            del results.unfinished[name]
        except Exception as error:
            traceback.print_exc()
            results.unfinished[name] = repr(error)
        results.save(side.directory)
        if name in ("setup", "fill") and name in results.unfinished:
            break
    if options.then:
        env = os.environ | {"CONTROLLER_PID": str(side.pid)}
        await (await asyncio.create_subprocess_shell(options.then, env=env)).wait()


def main() -> None:
    """Run the side that `run_isolated` asked for."""
    name, directory, options = set_up_namespaces()
    results = load_results([directory])[0]
    if name == BASELINE:
        options = replace(options, flurm=options.against)
    side = (Slurm if name == "slurmctld" else Flurm)(Site(options, results.stage), directory)
    asyncio.new_event_loop().run_until_complete(run_side(Driver(side, results)))
    os._exit(0)  # Do not wait for the RPCs and commands that are still in progress.


if __name__ == "__main__":
    main()

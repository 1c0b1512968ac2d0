"""Compare the performance of FLURM's actor runtime and plain pykka. Run: python -m bench.otp [--quick] [--json]

- Casts: messages to one actor per second, both sent (by the sender's CPU time) and handled.
- Calls: sequential calls to one actor per second.
- Spawns: actors started and stopped per second.
- Ring: hops per second of a token around 100 actors.
- Contention: the p99 call latency in ms while another actor computes without ever blocking.
- Children: CPU ms (wall-clock ms in brackets) to start and to stop each of 1,000 and 10,000 temporary children of a
  simple_one_for_one supervisor.

Each comparison is the median of several repetitions, alternating between the runtimes. Each runtime uses its own
interpreter switch interval: pykka keeps the default of 5 ms, and FLURM lowers it.
"""

import argparse
import functools
import gc
import json
import logging
import statistics
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any

import pykka
import structlog

from flurm.otp import SIMPLE_ONE_FOR_ONE, TEMPORARY, Child, GenServer, NoReply, Ok, Reply, Supervisor, System

LOCK_TYPE = type(threading.Lock())
RING_SIZE = 100
DEFAULT_SWITCH_INTERVAL_S = 0.005


@dataclass(frozen=True)
class WorkloadSizes:
    """The number of repetitions and the workload sizes of the actor runtime benchmark."""

    repeats: int = 5
    casts: int = 100_000
    calls: int = 5_000
    spawns: int = 500
    hops: int = 10_000
    contended_calls: int = 100
    children: tuple[int, int] = (1_000, 10_000)


FULL = WorkloadSizes()
QUICK = WorkloadSizes(repeats=1, casts=2_000, calls=200, spawns=20, hops=500, contended_calls=10, children=(20, 100))


@dataclass(frozen=True)
class BenchResult:
    """One metric, labelled `what`, for plain pykka and for FLURM's actor runtime.

    `better` is FLURM's speedup, which is above 1 if FLURM is faster. The field names are keys of the JSON output.
    """

    what: str
    unit: str
    pykka: float
    flurm: float
    better: float


class PykkaActor(pykka.ThreadingActor):
    """A plain pykka actor that echoes requests, forwards ring tokens, sets events and waits on locks."""

    use_daemon_thread = True

    def __init__(self) -> None:
        """Create the actor with no successor in the benchmark's ring of actors."""
        super().__init__()
        self.next: Any = None

    def on_receive(self, message: Any) -> Any:
        """Handle a benchmark message according to its type.

        An event is set, and a lock is waited on. A list names the next actor in the ring. A (hops, event) token is
        passed to that actor, or its event is set at 0 hops. Anything else is echoed.
        """
        if type(message) is threading.Event:
            message.set()
            return None
        if type(message) is tuple:
            hops, done = message
            if hops == 0:
                done.set()
            else:
                self.next.tell((hops - 1, done))
            return None
        if type(message) is list:
            self.next = message[0]
            return None
        if type(message) is LOCK_TYPE:
            message.acquire()
            return None
        return message


class PykkaBusy(pykka.ThreadingActor):
    """A pykka actor that spins until the flag that it receives is cleared."""

    use_daemon_thread = True

    def on_receive(self, message: Any) -> Any:
        """Spin in a busy loop until the flag `message[0]` is false."""
        spin(message)


class Server(GenServer):
    """The FLURM actor with which message passing is benchmarked against pykka.

    A call is echoed. A cast sets an event, forwards a ring token, sets the ring successor or waits on a lock, depending
    on its type.
    """

    def init(self, args: dict[str, Any]) -> Ok:
        """Start with the state None, meaning no successor in the benchmark's ring of actors."""
        return Ok(None)

    def handle_call(self, request: Any, sender: Any, state: Any) -> Reply:
        """Echo the request."""
        return Reply(request, state)

    def handle_cast(self, message: Any, state: Any) -> NoReply:
        """Handle a one-way benchmark message according to its type.

        An event is set, and a lock is waited on. A list names the next actor in the ring, which becomes the state. A
        (hops, event) token is passed to that actor, or its event is set at 0 hops.
        """
        if type(message) is threading.Event:
            message.set()
        elif type(message) is tuple:
            hops, done = message
            if hops == 0:
                done.set()
            else:
                self.cast(state, (hops - 1, done))
        elif type(message) is list:
            return NoReply(message[0])
        elif type(message) is LOCK_TYPE:
            message.acquire()
        return NoReply(state)


class Busy(GenServer):
    """A FLURM actor that spins until the flag that it receives in a cast is cleared."""

    def handle_cast(self, message: Any, state: Any) -> NoReply:
        """Spin in a busy loop until the flag `message[0]` is false."""
        spin(message)
        return NoReply(state)


def spin(keep_running: list[bool]) -> None:
    """Compete for the GIL in a busy loop until `keep_running[0]` is false."""
    number = 0
    while keep_running[0]:
        number += 1


class PykkaRuntime:
    """The benchmark's adapter for plain pykka."""

    name = "pykka"

    def setup(self) -> None:
        """Restore Python's default thread switch interval, which FLURM's runtime lowers."""
        sys.setswitchinterval(DEFAULT_SWITCH_INTERVAL_S)

    def start_actor(self) -> Any:
        """Start a pykka actor that echoes requests, and return its reference."""
        return PykkaActor.start()

    def make_sender(self, target: Any) -> Callable[[Any], None]:
        """Return a function that sends a one-way message to `target`."""
        return target.tell

    def call(self, target: Any, message: Any) -> Any:
        """Send `message` to the actor `target` and wait for its reply."""
        return target.ask(message)

    def stop_actor(self, target: Any) -> None:
        target.stop()

    def start_ring(self) -> Any:
        """Start a ring of actors and return the first one."""
        refs = [PykkaActor.start() for _ in range(RING_SIZE)]
        for number, ref in enumerate(refs):
            ref.tell([refs[(number + 1) % RING_SIZE]])
        return refs[0]

    def start_busy_actor(self, keep_running: list[bool]) -> Any:
        """Start and return an actor that spins until `keep_running[0]` is false."""
        ref = PykkaBusy.start()
        ref.tell(keep_running)
        return ref

    def teardown(self) -> None:
        """Stop all pykka actors in this process."""
        pykka.ActorRegistry.stop_all()


class FlurmRuntime:
    """The benchmark's adapter for FLURM's actor runtime."""

    name = "flurm"

    def setup(self) -> None:
        """Create a new actor system for one measurement."""
        self.system = System()

    def start_actor(self) -> Any:
        """Start a FLURM actor that echoes calls, and return its process ID."""
        return self.system.spawn(Server)

    def make_sender(self, target: Any) -> Callable[[Any], None]:
        """Return a function that casts a message to `target`."""
        return functools.partial(self.system.cast, target)

    def call(self, target: Any, message: Any) -> Any:
        """Send `message` to the actor `target` and wait for its reply."""
        return self.system.call(target, message)

    def stop_actor(self, target: Any) -> None:
        self.system.stop_process(target)

    def start_ring(self) -> Any:
        """Start a ring of actors and return the first one."""
        pids = [self.start_actor() for _ in range(RING_SIZE)]
        for number, pid in enumerate(pids):
            self.system.cast(pid, [pids[(number + 1) % RING_SIZE]])
            self.system.call(pid, None)
        return pids[0]

    def start_busy_actor(self, keep_running: list[bool]) -> Any:
        """Start an actor that spins until `keep_running[0]` is false, and return its process ID."""
        pid = self.system.spawn(Busy)
        self.system.cast(pid, keep_running)
        return pid

    def teardown(self) -> None:
        """Stop the actor system and all its actors."""
        self.system.stop()


Runtime = PykkaRuntime | FlurmRuntime


def measure_send_rate(runtime: Runtime, sizes: WorkloadSizes) -> float:
    """Return the casts sent per second of the sender's CPU time, while the receiver is blocked."""
    target = runtime.start_actor()
    send = runtime.make_sender(target)
    message, lock = 1, threading.Lock()
    lock.acquire()
    send(lock)
    start_s = time.thread_time()
    for _ in range(sizes.casts):
        send(message)
    cpu_s = time.thread_time() - start_s
    lock.release()
    done = threading.Event()
    send(done)
    done.wait()
    return sizes.casts / cpu_s


def measure_cast_rate(runtime: Runtime, sizes: WorkloadSizes) -> float:
    """Return the casts sent and handled per second."""
    target = runtime.start_actor()
    send = runtime.make_sender(target)
    done = threading.Event()
    start_s = time.perf_counter()
    for _ in range(sizes.casts):
        send(1)
    send(done)
    done.wait()
    return sizes.casts / (time.perf_counter() - start_s)


def measure_call_rate(runtime: Runtime, sizes: WorkloadSizes) -> float:
    """Return the sequential calls completed per second."""
    target = runtime.start_actor()
    start_s = time.perf_counter()
    for number in range(sizes.calls):
        runtime.call(target, number)
    return sizes.calls / (time.perf_counter() - start_s)


def measure_spawn_rate(runtime: Runtime, sizes: WorkloadSizes) -> float:
    """Return the actors started and stopped per second."""
    start_s = time.perf_counter()
    for _ in range(sizes.spawns):
        runtime.stop_actor(runtime.start_actor())
    return sizes.spawns / (time.perf_counter() - start_s)


def measure_ring_rate(runtime: Runtime, sizes: WorkloadSizes) -> float:
    """Return the hops per second of a token passed around a ring of actors."""
    first, done = runtime.start_ring(), threading.Event()
    start_s = time.perf_counter()
    runtime.make_sender(first)((sizes.hops, done))
    done.wait()
    return sizes.hops / (time.perf_counter() - start_s)


def measure_contended_latency(runtime: Runtime, sizes: WorkloadSizes) -> float:
    """Return the p99 call latency in milliseconds while another actor is CPU-bound."""
    keep_running, latencies_ms = [True], []
    runtime.start_busy_actor(keep_running)
    target = runtime.start_actor()
    try:
        for number in range(sizes.contended_calls):
            start_s = time.perf_counter()
            runtime.call(target, number)
            latencies_ms.append((time.perf_counter() - start_s) * 1e3)
    finally:
        keep_running[0] = False
    return sorted(latencies_ms)[min(len(latencies_ms) * 99 // 100, len(latencies_ms) - 1)]


BENCHMARKS: dict[str, tuple[str, Callable[[Runtime, WorkloadSizes], float], bool]] = {
    "casts sent": ("/s", measure_send_rate, True),
    "casts sent and handled": ("/s", measure_cast_rate, True),
    "calls": ("/s", measure_call_rate, True),
    "actors started and stopped": ("/s", measure_spawn_rate, True),
    "hops in a ring of 100 actors": ("hops/s", measure_ring_rate, True),
    "p99 call latency with a busy actor": ("ms", measure_contended_latency, False),
}


def measure_children(count: int) -> dict[str, float]:
    """Time starting `count` actors under one supervisor, and stopping that supervisor.

    Return the CPU and wall-clock ms per actor, under keys such as "start_cpu_ms" and "stop_wall_ms".
    """
    system = System()
    template = Child("child", Server, restart=TEMPORARY)
    system.start(Supervisor(SIMPLE_ONE_FOR_ONE, children=(template,)), "pool")
    initial = read_clocks()
    for _ in range(count):
        system.start_child("pool", {})
    started = read_clocks()
    assert system.count_children("pool")["active"] == count
    system.stop_process("pool", "shutdown")
    stopped = read_clocks()
    assert system.processes() == []
    system.stop()
    times = {"start": (initial, started), "stop": (started, stopped)}
    return {
        f"{phase}_{clock}_ms": (after[clock] - before[clock]) * 1e3 / count
        for phase, (before, after) in times.items()
        for clock in ("cpu", "wall")
    }


def read_clocks() -> dict[str, float]:
    """Return this process's CPU time and the wall-clock time, in seconds."""
    return {"cpu": time.process_time(), "wall": time.perf_counter()}


def measure(sizes: WorkloadSizes) -> list[BenchResult]:
    """Run every actor benchmark on plain pykka and on FLURM's runtime, and return the medians."""
    results = []
    for label, (unit, function, more_is_better) in BENCHMARKS.items():
        samples: dict[str, list[float]] = {"pykka": [], "flurm": []}
        for _ in range(sizes.repeats):
            for runtime in (PykkaRuntime(), FlurmRuntime()):
                runtime.setup()
                try:
                    gc.collect()
                    samples[runtime.name].append(function(runtime, sizes))
                finally:
                    runtime.teardown()
        pykka_median, flurm_median = statistics.median(samples["pykka"]), statistics.median(samples["flurm"])
        results.append(
            BenchResult(
                label,
                unit,
                pykka_median,
                flurm_median,
                flurm_median / pykka_median if more_is_better else pykka_median / flurm_median,
            )
        )
    return results


def main(argv: list[str] | None = None) -> int:
    """Benchmark FLURM's actor runtime against pykka, print the results and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.otp", description=(__doc__ or "").split(". Run")[0])
    parser.add_argument("--quick", action="store_true", help="run a short smoke test")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    arguments = parser.parse_args(argv)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    sizes = QUICK if arguments.quick else FULL
    results = measure(sizes)
    scaling = {count: measure_children(count) for count in sizes.children}
    if arguments.json:
        print(json.dumps({"figures": [asdict(result) for result in results], "children_ms": scaling}, indent=2))
        return 0
    print(f"{'':36}{'pykka':>14}{'flurm':>14}{'speedup':>9}")
    for result in results:
        print(f"{result.what:36}{result.pykka:>14,.4g}{result.flurm:>14,.4g}{result.better:>9.2f}  {result.unit}")
    for count, ms in scaling.items():
        cells = [f"{ms[f'{op}_cpu_ms']:.3f} ({ms[f'{op}_wall_ms']:.3f}) ms to {op}" for op in ("start", "stop")]
        print(f"{count:,} temporary children, CPU (elapsed) time per child: {', '.join(cells)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())

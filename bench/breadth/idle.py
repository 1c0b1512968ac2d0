"""Measures what three joined machines with default settings use while they have no job."""

import re
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from tests.support.hosts.network import Network

SETTLE_S, DURATION_S = 130, 70
"""A controller opens its history a minute after it starts, and writes a checkpoint within a minute of any change.

The duration includes the work that is done once a minute.
"""
_CPU_TIME_FIELDS = slice(11, 15)


class IdleCost(NamedTuple):
    """The totals of FLURM's processes on all machines."""

    cpu_ms_per_s: float
    wakeups_per_s: float
    written_kb_per_s: float
    memory_mib: float


def measure_idle(directory: Path, checkout: Path, scale: float) -> IdleCost:
    """Run a cluster in a new subdirectory, with the FLURM of `checkout`, and watch it."""
    (directory := Path(tempfile.mkdtemp(dir=directory))).chmod(0o755)
    network = Network(directory, checkout, has_slurm=False, programs=checkout / ".venv" / "bin")
    with network.sandbox:
        first, *others = hosts = [network.add(name) for name in ("one", "two", "three")]
        for host in hosts:  # Writes to a tmpfs are not counted.
            host.check(f"mkdir {directory}/{host.name}; mount --bind {directory}/{host.name} /var/lib")
        join = re.findall(r"flurm join .*", first.check("flurm init --with-node"))[0]
        for host in others:
            host.check(join)
        time.sleep(SETTLE_S * scale)
        proc = network.sandbox.host_path("/proc")
        before, start_s = _read_counters(proc), time.monotonic()
        time.sleep(max(1, DURATION_S * scale))
        after, elapsed_s = _read_counters(proc), time.monotonic() - start_s
    added = Counter[str]()
    for (kind, _), amount in (after - before).items():
        added[kind] += amount
    memory_kib = sum(amount for (kind, _), amount in after.items() if kind == "memory")
    rates = added["cpu"] * 10 / elapsed_s, added["wakeups"] / elapsed_s, added["written"] / 1000 / elapsed_s
    return IdleCost(*rates, memory_kib / 1024)


def _read_counters(proc: Path) -> Counter[tuple[str, str]]:
    """Return the counters by kind and process or thread. CPU time is in ticks of 10 ms, and includes ended children."""
    counters = Counter[tuple[str, str]]()
    for thread in proc.glob("[0-9]*/task/*"):
        process = thread.parent.parent
        try:
            # The joins have started the gateway, which exits after ten idle minutes.
            if b"flurm_gateway" in (process / "cmdline").read_bytes():
                continue
            counters["wakeups", thread.name] = _read_field(thread / "status", "voluntary_ctxt_switches")
            if thread.name == process.name and "python" in (process / "exe").readlink().name:
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                counters["cpu", process.name] = sum(map(int, fields[_CPU_TIME_FIELDS]))
                counters["written", process.name] = _read_field(process / "io", "write_bytes")
                counters["memory", process.name] = _read_field(process / "smaps_rollup", "Pss")
        except FileNotFoundError, ProcessLookupError:  # The thread has just ended.
            continue
    return counters


def _read_field(path: Path, name: str) -> int:
    found = re.search(rf"^{name}:\s+(\d+)", path.read_text(), re.MULTILINE)
    return int(found[1]) if found else 0

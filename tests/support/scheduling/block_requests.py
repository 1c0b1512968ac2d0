"""Generated requests on partly occupied clusters with topology/block, and the answers of Slurm 26.05 and FLURM.

An answer is a node list, `waits` or `rejected`. Run this module as root to record Slurm's answers again.
"""

import json
from pathlib import Path
from random import Random
from typing import NamedTuple

from flurm.core.records.enums import Refusal
from protocol.constants import JobFlag, JobShared
from protocol.hostlist import fold
from tests.support.scheduling.site import SchedulingSite
from tests.support.slurm import chroots
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox

GOLDEN = Path(__file__).parents[2] / "data" / "block_placement.json"
SEED, NODES, CPUS, REQUESTS_PER_LAYOUT, REQUESTS_PER_OCCUPANCY = 1, 24, 2, 25, 5
LAYOUTS = (((3,) * 8, "3,6,12"), ((4,) * 6, "4,16"), ((5, 4, 6, 4, 5), "4,8"), ((6,) * 4, ""))
"""The node count of each base block, and BlockSizes."""
_FLAGS = {"--spread-segments": JobFlag.SPREAD_SEGMENTS, "--consolidate-segments": JobFlag.CONSOLIDATE_SEGMENTS}
_SLURM_CONF = f"""\
ClusterName=blocks
SlurmctldHost=ctl(127.0.0.1)
SlurmctldPort=6817
SlurmUser=root
StateSaveLocation={CLUSTER_DIR}/state
SlurmdSpoolDir={CLUSTER_DIR}/spool.%n
SlurmdPidFile={CLUSTER_DIR}/%n.pid
ProctrackType=proctrack/linuxproc
SelectTypeParameters=CR_Core
SlurmdParameters=config_overrides
TopologyPlugin=topology/block
NodeName=n[1-{NODES}] CPUs={CPUS} NodeAddr=127.0.0.1 NodeHostname=ctl Port=[7001-{7000 + NODES}]
PartitionName=debug Nodes=ALL Default=YES
"""
_START = f"""
(slurmctld; until scontrol ping; do sleep 0.1; done; for n in $(seq {NODES}); do slurmd -N n$n; done) &> /dev/null
until [ "$(sinfo -h -o %t)" = idle ]; do sleep 0.2; done
cancel() {{ scancel -n $1; while [ "$(squeue -h -n $1)" ]; do sleep 0.05; done; }}
ask() {{
    case $(salloc --no-shell -I -J asked "$@" 2>&1) in
    *Granted*) squeue -h -n asked -o %N; cancel asked;;
    *busy* | *'No suitable topology unit'*) echo waits;;
    *'configuration is not available'*) echo rejected;;
    *) echo error;;
    esac
}}
"""


class Request(NamedTuple):
    """A job with one task per node."""

    nodes: int
    cpus: int
    segment: int
    flags: tuple[str, ...]
    required: str | None

    def __str__(self):
        options = [f"--segment={self.segment}"] * bool(self.segment) + [f"-w {self.required}"] * bool(self.required)
        return " ".join([f"-N{self.nodes} -c{self.cpus}", *options, *self.flags])


def _random_request(random, base_size):
    segment = random.choice([0, 0, 0, 0, 1, 2, 2, 3, base_size, base_size + 1])
    nodes = segment * random.randint(2, max(2, min(6, 14 // segment))) if segment else random.randint(1, 14)
    flags = [flag for flag in _FLAGS if segment and random.random() < 0.3]
    flags += ["--exclusive=topo"] * (random.random() < 0.15)
    names = sorted(random.sample(range(1, NODES + 1), min(nodes, random.randint(1, 2))))
    required = ",".join(f"n{n}" for n in names) if random.random() < (0.03 if segment else 0.25) else None
    return Request(nodes, random.choice([1, CPUS, CPUS]), segment, tuple(flags), required)


def generate(seed):
    """Yield each topology.conf with a list of (busy CPUs by node, requests)."""
    random = Random(seed)
    for counts, sizes in LAYOUTS:
        lines = [f"BlockName=b{n} Nodes=n[{sum(counts[:n]) + 1}-{sum(counts[: n + 1])}]\n" for n in range(len(counts))]
        rounds = []
        for _ in range(REQUESTS_PER_LAYOUT // REQUESTS_PER_OCCUPANCY):
            nodes = sorted(random.sample(range(1, NODES + 1), random.randint(2, 10)))
            busy = {f"n{n}": random.choice([1, CPUS, CPUS]) for n in nodes}
            rounds.append((busy, [_random_request(random, min(counts)) for _ in range(REQUESTS_PER_OCCUPANCY)]))
        yield "".join(lines) + f"BlockSizes={sizes}\n" * bool(sizes), rounds


def _by_request(seed, answers):
    requests = [request for _, rounds in generate(seed) for _, requests in rounds for request in requests]
    return {f"{n}: {request}": answer for n, (request, answer) in enumerate(zip(requests, answers, strict=True))}


def ask_slurm(seed=SEED):
    """Return the answers of real slurmctld by request."""
    answers = []
    for topology, rounds in generate(seed):
        script = [_START]
        for busy, requests in rounds:
            script += [f"salloc --no-shell -I -J busy -w {node} -c{cpus} || exit" for node, cpus in busy.items()]
            script += [*(f"ask {request}" for request in requests), "cancel busy"]
        with Sandbox(chroots.SID.ensure()) as sandbox:
            for name, text in {"slurm": _SLURM_CONF, "topology": topology, "cgroup": "CgroupPlugin=disabled\n"}.items():
                sandbox.write(f"/etc/slurm/{name}.conf", text)
            answers += sandbox.run("\n".join(script), foreign=True, timeout_s=300).stdout.split()
    return _by_request(seed, answers)


def ask_flurm(seed=SEED):
    """Return the answers of FLURM's state machine and scheduler by request."""
    answers = []
    for topology, rounds in generate(seed):
        site = SchedulingSite("TopologyPlugin=topology/block", nodes=NODES, cpus=CPUS, topology=topology)
        for busy, requests in rounds:
            running = [site.run(cpus, required_nodes=node) for node, cpus in busy.items()]
            answers += [_answer(site, request) for request in requests]
            for job_id in running:
                site.cancel(job_id)
    return _by_request(seed, answers)


def _answer(site, request):
    job_id = site.run(
        request.nodes * request.cpus,
        num_tasks=request.nodes,
        cpus_per_task=request.cpus,
        min_nodes=request.nodes,
        max_nodes=request.nodes,
        segment_size=request.segment,
        required_nodes=request.required,
        bit_flags=sum(int(_FLAGS.get(flag, 0)) for flag in request.flags),
        exclusive=int(JobShared.TOPO) if "--exclusive=topo" in request.flags else None,
    )
    if isinstance(job_id, Refusal):
        return "rejected"
    allocation = site.job(job_id).allocation
    site.cancel(job_id)
    return fold(site.cluster.names_in(allocation.node_mask)) if allocation else "waits"


if __name__ == "__main__":
    GOLDEN.write_text(json.dumps(ask_slurm(), indent=1) + "\n")

"""The seeded jobs of the site.

Users submit *batches* of one to a hundred similar jobs, and request round amounts. In the mix `site`, a fifth of the
batches of small jobs come from a workflow engine that computes memory and time for each job. The mix `round` has the
same jobs without that variation, and in `uniform` all jobs request the same resources.

The order of the random draws defines the workload. Changing it makes results incomparable with earlier ones.
"""

import functools
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from bench.site_load.site import CORES, FIRST_UID, GPUS, MEMORY_MIB, USERS_GID, Site
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL16, SELECT_CONS_TRES, JobFlag
from protocol.hostlist import fold

MIN_RUNNING_MINUTES = 60
"""The shortest time limit of the jobs that fill the nodes, so that none expires during a run."""
_PADDING_MIB = 64


@dataclass(frozen=True)
class Job:
    """A job to submit. Tasks, memory and GPUs are per node."""

    user: int
    account: str
    name: str
    partition: str = "cpu"
    nodes: int = 1
    tasks: int = 1
    cpus_per_task: int = 1
    memory_mib: int = 2048
    minutes: int = 60
    gpus: int = 0
    constraint: str | None = None
    array: int = 0
    is_exclusive: bool = False
    is_chained: bool = False  # The job depends on the previous job of its batch.
    is_held: bool = False
    required_nodes: str | None = None

    @property
    def cpus(self) -> int:
        """The CPUs requested on all nodes by all array tasks."""
        return self.nodes * self.tasks * self.cpus_per_task * max(self.array, 1)

    @property
    def resource_request(self) -> tuple[object, ...]:
        """The fields that decide where and when the job fits."""
        size = self.nodes, self.tasks, self.cpus_per_task, self.memory_mib, self.gpus
        return *size, self.partition, self.minutes, self.constraint, self.is_exclusive

    def script(self) -> str:
        """Return the batch script, which differs for each job."""
        return f"#!/bin/sh\n# {self.name}\n" + f"true --input /data/u{self.user}/{self.name}.dat\n" * 20

    def environment(self) -> list[str]:
        """Return about 4 KiB of NAME=value entries, as environment modules would set them."""
        return ["PATH=/usr/bin:/bin", f"SLURM_JOB_NAME={self.name}", *_module_variables(self.user)]

    def sbatch_argv(self) -> list[str]:
        """Return the sbatch command that submits the job."""
        argv = f"""sbatch -A {self.account} -J {self.name} -p {self.partition} -N {self.nodes} -t {self.minutes}
            --ntasks-per-node={self.tasks} -c {self.cpus_per_task} --mem={self.memory_mib} -o /dev/null""".split()
        optional = {"--gres=gpu:": self.gpus, "--constraint=": self.constraint, "--array=1-": self.array}
        argv += [f"{option}{value}" for option, value in optional.items() if value]
        return [*argv, *["--exclusive"] * self.is_exclusive, "--wrap", self.script()]

    def description(self, after: int = 0) -> wire.JobDescription:
        """Return the request that sbatch would send, with a dependency on the job `after` if given."""
        return wire.JobDescription(
            user_id=FIRST_UID + self.user, group_id=USERS_GID, account=self.account, name=self.name,
            partition=self.partition, min_nodes=self.nodes, max_nodes=self.nodes, num_tasks=self.nodes * self.tasks,
            ntasks_per_node=self.tasks, cpus_per_task=self.cpus_per_task, pn_min_cpus=self.tasks * self.cpus_per_task,
            min_cpus=self.nodes * self.tasks * self.cpus_per_task, pn_min_memory=self.memory_mib,
            time_limit=self.minutes, tres_per_node=f"gres:gpu:{self.gpus}" if self.gpus else None,
            features=self.constraint, array_inx=f"1-{self.array}" if self.array else None,
            shared=0 if self.is_exclusive else NO_VAL16, dependency=f"afterok:{after}" if after else None,
            script=self.script(), environment=[*self.environment()], req_nodes=self.required_nodes,
            priority=0 if self.is_held else NO_VAL,
            work_dir=f"/scratch/u{self.user}", std_in="/dev/null", std_out=f"{self.name}.%j.out", alloc_node="ctl1",
            argv=[f"{self.name}.sh"], submit_line=f"sbatch {self.name}.sh", alloc_sid=1,
            select_jobinfo=SELECT_CONS_TRES, bitflags=int(JobFlag.NTASKS_SET | JobFlag.CPUS_SET),
        )  # fmt: skip


@functools.lru_cache(maxsize=1024)
def _module_variables(user: int) -> tuple[str, ...]:
    return tuple(f"MODULE_{n}_ROOT=/apps/u{user}/software/package-{n}/1.{n}-toolchain" for n in range(70))


def generate_batches(site: Site, seed: int) -> Iterator[list[Job]]:
    """Yield an endless sequence of batches."""
    rng, mix = random.Random(seed), site.options.mix
    for number in itertools.count():
        user = int(site.options.users * rng.random() ** 2)  # Some users submit far more than others.
        uniform = Job(user, rng.choice(site.accounts_of(user)[:3]), "", cpus_per_task=16)
        minutes = rng.choice((10, 30, 60, 120, 240, 360, 480, 720, 1440, 2880))
        kind = rng.choices(("small", "array", "gpu", "parallel"), (55, 8, 22, 15))[0]
        count = rng.choice((1, 1, 1, 1, 2, 3, 5, 10, 20, 100) if kind == "small" else (1, 1, 1, 2, 4, 12))
        template = _draw_request(replace(uniform, minutes=minutes), kind, site, rng)
        is_workflow = rng.random() < 0.2 and kind == "small" and mix == "site"
        batch = []
        for n in range(1 if template.array else count):
            job = replace(uniform if mix == "uniform" else template, name=f"j{seed}-{number}-{n}")
            share = rng.uniform(0.5, 1)
            if is_workflow:
                job = replace(job, memory_mib=int(job.memory_mib * share), minutes=int(job.minutes * share))
            batch.append(job)
        yield batch


def short_jobs(site: Site) -> list[Job]:
    """Return a one-core job for each user."""
    users = range(site.options.users)
    return [Job(user, site.accounts_of(user)[0], f"short-{user}", memory_mib=1000, minutes=10) for user in users]


def running_jobs(site: Site) -> list[Job]:
    """Return jobs that take every core of the workload's nodes, each with the nodes that it must run on.

    Left to themselves, two schedulers would place the jobs differently, and then start different jobs in the gaps.
    """
    jobs = [*_pack(site, site.cpu_nodes, has_gpus=False), *_pack(site, site.gpu_nodes, has_gpus=True)]
    return [replace(job, name=f"running-{number}") for number, job in enumerate(jobs)]


def _pack(site: Site, nodes: list[str], *, has_gpus: bool) -> Iterator[Job]:
    """Place the site's kinds of jobs on nodes, one shared node at a time. A last job takes each node's spare cores."""
    jobs = (
        replace(job, minutes=max(job.minutes, MIN_RUNNING_MINUTES), constraint=None, array=0, is_chained=False)
        for batch in generate_batches(site, seed=4)
        for job in batch
    )
    jobs = (job for job in jobs if bool(job.gpus) == has_gpus or site.options.mix == "uniform")
    empty, job = list(nodes), next(jobs)
    while empty:
        if job.nodes > 1:
            names, empty = empty[: job.nodes], empty[job.nodes :]
            yield replace(job, nodes=len(names), is_exclusive=True, required_nodes=fold(names))
            job = next(jobs)
            continue
        name, cores, memory_mib, gpus = empty.pop(0), CORES, MEMORY_MIB - _PADDING_MIB, GPUS
        while job.nodes == 1 and job.cpus <= cores and job.memory_mib <= memory_mib and job.gpus <= gpus:
            cores, memory_mib, gpus = cores - job.cpus, memory_mib - job.memory_mib, gpus - job.gpus
            yield (last := replace(job, required_nodes=name, partition="gpu" if has_gpus else job.partition))
            job = next(jobs)
        if cores:
            yield replace(last, tasks=1, cpus_per_task=cores, memory_mib=_PADDING_MIB, gpus=0)


def _draw_request(job: Job, kind: str, site: Site, rng: random.Random) -> Job:
    pick = rng.choice
    if kind == "gpu":
        gpus = pick((1, 1, 1, 2, 4, 8))
        job = replace(job, partition="gpu", gpus=gpus, nodes=pick((1, 2, 4)) if gpus == GPUS else 1)
        job = replace(job, cpus_per_task=gpus * pick((2, 4, 8)), memory_mib=gpus * pick((8, 16, 24, 30)) * 1024)
    elif kind == "parallel":
        threads, nodes = pick((1, 1, 4, 8)), min(pick((2, 2, 2, 4, 4, 8, 16, 32)), len(site.cpu_nodes) // 4)
        job = replace(job, nodes=nodes, tasks=CORES // threads, cpus_per_task=threads)
        job = replace(job, memory_mib=pick((64, 128, 200)) * 1024, is_exclusive=rng.random() < 0.5)
    else:
        cpus = pick((1, 1, 2, 4, 4, 8, 8, 16, 32))
        job = replace(job, cpus_per_task=cpus, memory_mib=cpus * pick((1000, 1024, 2000, 2048, 4000, 4096, 6144)))
        job = replace(job, array=pick((10, 20, 50, 100)) if kind == "array" else 0)
        job = replace(job, partition=pick(("cpu", "short", "cpu,short")) if job.minutes <= 240 else "cpu")
    job = replace(job, constraint=None if job.gpus else pick((None,) * 7 + ("new", "old", "new|old")))
    return replace(job, is_chained=rng.random() < 0.1)

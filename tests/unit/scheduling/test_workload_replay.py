"""The replay of workloads: GPUs, joined nodes, limits, fair share, and the requests that recorded jobs stand for."""

import os
import random

import pytest
from click.testing import CliRunner

from flurm.cli.debug.simulate import command as simulate
from flurm.cli.debug.workload import progress_bar
from flurm.config import load
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.sched.policies import run_policy
from flurm.simulation.workload import replay as replay_module
from flurm.simulation.workload.controller import ReplayController
from flurm.simulation.workload.replay import replay_workload
from flurm.simulation.workload.site import Site, build_cluster
from flurm.simulation.workload.traces import InvalidTraceError, TraceJob, read_trace

HOUR_S = 3600
HEADER = "JobID|User|Submit|Elapsed|Timelimit|NCPUS|NNodes|Alloc TRES|ReqTRES\n"
ONE_GPU = """ClusterName=c
SlurmctldHost=localhost
GresTypes=gpu
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
NodeName=g CPUs=16 Gres=gpu:a100:1
PartitionName=p Nodes=ALL Default=YES
"""
FAIR_SHARE = {"fair_sharing": True}
UIDS = {"alice": 70001, "bob": 70002, "carol": 70003}


def sacct_rows(count, allocated="cpu=1,gres/gpu=1", requested=""):
    return HEADER + "".join(f"{n}|bob|0|01:00:00|01:00:00|1|1|{allocated}|{requested}\n" for n in range(count))


def run_simulate(tmp_path, trace, conf=ONE_GPU):
    (tmp_path / "slurm.conf").write_text(conf)
    (tmp_path / "trace").write_text(trace)
    arguments = ["--workload", str(tmp_path / "trace"), "--config", str(tmp_path / "slurm.conf")]
    result = CliRunner().invoke(simulate, arguments, catch_exceptions=False)
    return result.exit_code, " ".join(result.output.split())


def joined_node(name="gpu1", gpus=4, cpus=16):
    return Node(
        name, 0, cpus=cpus, cores_per_socket=cpus, real_memory_mib=1000 * cpus, gres=f"gpu:a100:{gpus}(S:0)",
        flags=NodeFlag.DYNAMIC_NORM,
    )  # fmt: skip


def lab(*nodes, **settings):
    """Return a site whose nodes have all joined, with proportional defaults and no default time limit."""
    defaults = {"embedded_node": False, "proportional_defaults": True, "default_time_limit": "UNLIMITED"}
    site = Site(load(None, overrides=defaults | settings), nodes or (joined_node(),))
    return site._replace(registry=build_cluster(site, 0).registry)


def with_gpu_quota(site, gpus):
    row = site.registry.qos["normal"].with_(limits={"max_tres_pu": {site.registry.tres["gres/gpu"].id: gpus}})
    return site._replace(registry=site.registry.with_rows([row]))


def gpu_job(user="alice", submit_s=0, gpus=1, run_s=HOUR_S, **fields):
    """Return a job as a node of `lab` records it if it requests nothing but GPUs."""
    recorded = {"nodes": 1, "gpus": gpus, "memory_mib": 4000 * gpus, "limit_s": UNLIMITED, "cpus": 4 * gpus}
    return TraceJob(submit_s, run_s, user=user, uid=UIDS[user], **recorded | fields)


def replay(site, trace, recorded_on=None):
    numbered = [job._replace(id=number) for number, job in enumerate(trace)]
    return replay_workload(site, numbered, (), recorded_on=recorded_on or site)


def waits_h(result):
    return [job.wait_s / HOUR_S for job in sorted(result.done, key=lambda job: job.id)]


def test_jobs_take_turns_on_the_only_gpu(tmp_path):
    _, output = run_simulate(tmp_path, sacct_rows(4))
    assert "maximum 3:00:00" in output and "100.0 % of 1 GPUs" in output


def test_report_says_that_the_trace_has_no_gpus(tmp_path):
    assert "Not modelled: GPUs (the trace names none" in run_simulate(tmp_path, sacct_rows(1, "cpu=1"))[1]


def test_replay_fails_if_no_job_runs(tmp_path):
    status, output = run_simulate(tmp_path, sacct_rows(2, "gres/gpu=2"))
    assert status == 1 and "0 done, 2 refused" in output and "16 CPUs and 1 GPUs" in output


@pytest.mark.parametrize(
    ("allocated", "requested", "expected"),
    [
        ("cpu=1,gres/gpu:a100=2,gres/gpu=2,mem=1.50G", "gres/gpu=2", (2, "", 1536)),
        ("gres/gpu:a100=1,gres/gpu:v100=2,mem=500M", "", (3, "", 500)),
        ("", "gres/gpu=1,gres/gpu:a100=1,mem=2T", (1, "a100", 2 << 20)),
        ("cpu=1,gres/gpumem=80G,gres/gpuutil=99", "", (0, "", 0)),
    ],
)
def test_gpus_and_memory_are_read_from_tres(tmp_path, allocated, requested, expected):
    (tmp_path / "trace").write_text(sacct_rows(1, allocated, requested))
    (job,), _ = read_trace(tmp_path / "trace")
    assert (job.gpus, job.gpu_type, job.memory_mib) == expected


@pytest.mark.parametrize(("allocated", "message"), [("billing=1+", "truncated"), ("mem=lots", "amount of memory")])
def test_unreadable_tres_are_rejected(tmp_path, allocated, message):
    (tmp_path / "trace").write_text(sacct_rows(1, allocated))
    with pytest.raises(InvalidTraceError, match=f"line 2: .*{message}"):
        read_trace(tmp_path / "trace")


def test_progress_is_shown_on_a_terminal(monkeypatch):
    reader, writer = os.openpty()
    with open(reader, "rb", 0) as screen, open(writer, "w") as terminal:
        monkeypatch.setattr("sys.stderr", terminal)
        with progress_bar("Replaying", 3) as on_progress:
            replay_workload(lab(), [gpu_job(gpus=4)] * 3, (), on_progress=on_progress)
        terminal.flush()
        shown = b""
        while b"3/3" not in shown:
            shown += screen.read(4096)
    assert b"Replaying" in shown and b"1/3" in shown


def test_jobs_run_on_joined_nodes():
    result = replay(lab(joined_node("gpu1"), joined_node("gpu2")), [gpu_job(gpus=4)] * 3)
    assert (waits_h(result), result.gpus) == ([0, 0, 1], 8)


def test_quota_delays_only_the_user_who_exceeds_it():
    site = with_gpu_quota(lab(**FAIR_SHARE), 2)
    assert waits_h(replay(site, [gpu_job()] * 4 + [gpu_job("bob", 60)])) == [0, 0, 1, 1, 0]


def test_job_that_exceeds_the_quota_by_itself_is_counted():
    site = with_gpu_quota(lab(**FAIR_SHARE), 2)
    result = replay(site, [gpu_job(gpus=4), gpu_job()])
    assert (len(result.done), result.other_outcomes.total()) == (1, 1)


@pytest.mark.parametrize(("settings", "expected"), [({}, [0, 1, 2, 2.5]), (FAIR_SHARE, [0, 2, 3, 0.5])])
def test_fair_share_lets_a_new_user_pass_a_sweep(settings, expected):
    trace = [gpu_job(gpus=4, array_id=1)] * 3 + [gpu_job("bob", HOUR_S // 2, gpus=4)]
    assert waits_h(replay(lab(**settings), trace)) == expected


def test_fair_share_ranks_users_by_their_gpus():
    trace = [gpu_job("alice", gpus=3, cpus=1), gpu_job("bob", cpus=2), gpu_job("alice", 60, 4), gpu_job("bob", 60, 4)]
    assert [job.user for job in replay(lab(**FAIR_SHARE), trace).done[2:]] == ["bob", "alice"]


def test_preemptible_job_exceeds_the_quota_and_starts_again_after_its_preemption():
    site = with_gpu_quota(lab(**FAIR_SHARE), 2)
    result = replay(site, [gpu_job(gpus=4, qos="preemptible"), gpu_job("bob", 600)])
    assert [(job.user, job.wait_s) for job in result.done] == [("bob", 60), ("alice", 660 + HOUR_S)]
    assert result.other_outcomes == {"preempted": 1}


def test_enforcing_associations_refuses_the_users_who_have_none():
    site = lab(**{"slurm.AccountingStorageEnforce": "associations"})
    assert replay(site, [gpu_job()], recorded_on=lab()).other_outcomes == {"refused (invalid account)": 1}


def test_array_keeps_its_throttle():
    assert waits_h(replay(lab(), [gpu_job(array_id=1, array_throttle=2)] * 4)) == [0, 0, 1, 1]


def test_wait_counts_from_when_a_job_became_eligible():
    trace = [gpu_job(gpus=4, eligible_s=HOUR_S // 2), gpu_job(submit_s=1, eligible_s=1)]
    assert [job.wait_s for job in replay(lab(), trace).done] == [0, HOUR_S // 2 + 1]


def test_default_cpus_and_memory_follow_the_node():
    site = lab(joined_node("large", gpus=1, cpus=16), joined_node("small", gpus=1, cpus=4))
    result = replay(site, [gpu_job(cpus=16, memory_mib=16_000)] * 2)
    assert sorted((job.cpus, job.wait_s) for job in result.done) == [(4, 0), (16, 0)]


def test_requested_memory_limits_the_jobs_on_a_node():
    assert waits_h(replay(lab(), [gpu_job(memory_mib=9000)] * 2)) == [0, 1]


def test_proposed_default_time_limit_ends_only_jobs_without_their_own():
    result = replay(lab(default_time_limit=30), [gpu_job(), gpu_job(limit_s=2 * HOUR_S)], recorded_on=lab())
    assert ([job.id for job in result.done], result.other_outcomes) == ([1], {"timed out": 1})


class EngineCycles(ReplayController):
    """A replay that runs the controller's short cycles until they have no work left, and applies whole plans."""

    def __init__(self, *args):
        super().__init__(*args)
        self.clock_s = 0.0
        self._policies[0].limit_cycle_time(lambda: self.clock_s)

    def _schedule(self):
        self.clock_s, self._queue = max(self.clock_s, self.now_s), self._queue.advance(self.cluster, self.now_s)
        self.plan = plan = run_policy(self._policies[0], self.cluster, self._queue.packed_order, self.now_s)
        if plan.is_news:
            self.execute(plan.command(self.cluster, self.now_s))
        resume_in_s = plan.progress and plan.progress.resume_in_s
        self.clock_s += resume_in_s or 0
        return resume_in_s is not None or bool(plan.starts or plan.preemptions)


def random_trace(seed, count=25):
    rng, trace, now_s = random.Random(seed), [], 0
    for _ in range(count):
        now_s, run_s = now_s + rng.randrange(900), rng.randrange(60, 2 * HOUR_S)
        user, gpus = rng.choice(["alice", "bob", "carol"]), rng.choice([1, 1, 2, 4])
        trace.append(gpu_job(user, now_s, gpus, run_s, limit_s=rng.randint(1, 3) * run_s))
    return trace


@pytest.mark.parametrize(("seed", "settings"), [(1, {}), (2, FAIR_SHARE), (3, FAIR_SHARE)])
def test_replay_starts_jobs_when_the_cycles_of_the_controller_do(monkeypatch, seed, settings):
    site, trace = with_gpu_quota(lab(joined_node("gpu1"), joined_node("gpu2"), **settings), 4), random_trace(seed)
    lazy = waits_h(replay(site, trace))
    monkeypatch.setattr(replay_module, "ReplayController", EngineCycles)
    assert lazy == waits_h(replay(site, trace)) and max(lazy) > 1

"""Parts of a GPU, and the room that GPU jobs leave for others, from the options to the scheduler and the samples."""

import pytest

from flurm.bridge.gpus.decisions import GpuJudge
from flurm.bridge.gpus.samples import OVERDRAFT_MEMORY_S
from flurm.bridge.jobs.run_history import accounting_comment, to_job_runs
from flurm.bridge.nodes.gres import job_gres_states, parse_registered_devices
from flurm.client.errors import CommandError
from flurm.client.sbatch.request import Script, build_base_description
from flurm.core import commands as c
from flurm.core.policy import tres
from flurm.core.records.enums import JobState
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import BILLING
from flurm.node.gres.allocated import NodeGres, compute_gres_access
from flurm.slurm.gres_device import GresDevice, build_gres_report
from flurm.slurm.run_records import decode_comment, decode_reply, encode_reply_item
from protocol.codec import pack
from protocol.constants import MessageType
from protocol.extensions import encode_request
from protocol.gpu_samples import GpuReport, GpuSample
from protocol.messages import BatchComplete
from protocol.versions import NEWEST
from tests.support.core.shared_lab import CPUS, MEMORY_MIB, SharedLab
from tests.support.core.world import ALICE, BOB, ROOT


def gpus_of(*sizes_mib):
    return tuple(GresDevice(files=("/dev/null",), flags=("nvidia_gpu_env",), memory_mib=mib) for mib in sizes_mib)


def register(gpus, has_parts=True):
    report = pack(build_gres_report(gpus, CPUS, NEWEST, offers_parts=True), NEWEST)
    return parse_registered_devices(report, NEWEST, has_parts=has_parts)


def describe(**options):
    return build_base_description(options, Script("#!/bin/sh\n", "job", []), "", 0)


class Lab(SharedLab):
    """Nodes with GPUs of these sizes."""

    def __init__(self, *nodes, **overrides):
        names = [f"n{number + 1}" for number in range(len(nodes))]
        super().__init__(
            nodes=[{"name": name, "cpus": CPUS, "memory": MEMORY_MIB, "gres": f"gpu:{len(sizes)}"}
                   for name, sizes in zip(names, nodes, strict=True)],
            **overrides,
        )  # fmt: skip
        facts = NodeFacts(cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=MEMORY_MIB, is_flurm=True)
        for name, sizes in zip(names, nodes, strict=True):
            self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, reported_gres=register(gpus_of(*sizes))))

    def ask(self, uid=ALICE, minutes=60, **options):
        return self.sbatch(uid, 0, tres_per_job=describe(**options).tres_per_job, time_limit=minutes)

    def place(self, uid=ALICE, **options):
        """Submit a job, and return its node, GPU and amount, or None if it waits."""
        job_id = self.ask(uid, **options)
        self.cycle()
        if (job := self.job(job_id)).allocation is None:
            return None
        (grant,) = job.allocation.gres
        return job.batch_host, grant.index, grant.count

    def finish(self, job_id):
        self.end(job_id)
        self.finish_epilogs(job_id)

    def report(self, used_mib):
        """Report the memory of each job on the first GPU."""
        self.now_s += 10
        sample = GpuSample(0, 50, 50, sum(used_mib.values()), 40_000, job_memory_mib=used_mib)
        self.send(MessageType.REQUEST_FORWARD_DATA, encode_request(GpuReport("n1", self.now_s, (sample,))), ROOT)

    def decide(self):
        for command in GpuJudge(self.samples, self.now_s).decide(self.cluster, self.config, ["n1"], self.now_s):
            self.do(c.decode(c.encode(command)))

    def measure(self, used_mib):
        """Report the memory of each job on the first GPU, and return the jobs that fail as a result."""
        self.report(used_mib)
        self.decide()
        return [job_id for job_id in used_mib if self.state(job_id) is JobState.FAILED]

    def exit(self, job_id, code=1):
        """Report the end of a script as its node does, and return the job's state."""
        record = BatchComplete(job_id=job_id, job_rc=code << 8, node_name="n1")
        self.send(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, record, ROOT)
        self.finish_epilogs(job_id)
        return self.state(job_id)

    def start_neighbors(self, options=""):
        """Start a job with these options and another on the same GPU, which takes most of its memory."""
        modest, greedy = self.sbatch(ALICE, 0, options, tres_per_job="gres/milligpu:500"), self.ask(gpus="0.25")
        assert self.cycle() == [modest, greedy]
        self.report({greedy: 35_000})
        return modest, greedy

    def environment(self, submitted, **options):
        """Return what a job with these options inherits of an environment."""
        job_id = self.ask(**options)
        self.cycle()
        states = job_gres_states(self.job(job_id), self.cluster)
        return compute_gres_access(NodeGres(gpus_of(40_000, 40_000)), states, 0).inherit(submitted)


@pytest.mark.parametrize(
    ("options", "request_text"),
    [
        ({"gpus": "0.25"}, "gres:milligpu:250"),
        ({"gpus": "a100:.3333"}, "gres:milligpu:a100:333"),
        ({"gpus": "2.0"}, "gres:gpu:2"),
        ({"gpus": "1g.10gb:1"}, "gres:gpu:1g.10gb:1"),
        ({"gpu_mem": "8G"}, "gres:gpumib:8192"),
    ],
)
def test_option_becomes_a_request(options, request_text):
    assert describe(**options).tres_per_job == request_text


@pytest.mark.parametrize(
    "options",
    [{"gpus": "1.5"}, {"gpus": "0.0001"}, {"gpu_mem": "0"}, {"gpu_mem": "8G", "gpus": "1"}, {"gpus_per_node": "0.5"},
     {"gpus": "0.5", "mem_per_gpu": "1G"}],
)  # fmt: skip
def test_contradictory_option_is_refused(options):
    with pytest.raises(CommandError, match=r"part|gpu-mem"):
        describe(**options)


def test_refusal_says_what_parts_need():
    assert "no node offers parts of a GPU" in SharedLab().try_sbatch(ALICE, 0, tres_per_job="gres/milligpu:250").text


def test_controller_without_parts_sees_only_the_gpus():
    assert [device.name for device in register(gpus_of(1, 1), has_parts=False)] == ["gpu", "gpu"]


def test_parts_fill_one_gpu_before_the_next():
    lab = Lab([40_000, 40_000])
    assert [lab.place(gpus="0.25") for _ in range(5)] == [("n1", 0, 250)] * 4 + [("n1", 1, 250)]


def test_part_prefers_a_shared_gpu_on_a_later_node():
    lab = Lab([40_000], [40_000])
    whole = lab.ask(gpus="1")
    assert lab.place(gpus="0.5") == ("n2", 0, 500)
    lab.finish(whole)
    assert lab.place(gpus="0.5") == ("n2", 0, 500)


def test_memory_is_a_different_part_of_each_gpu():
    lab = Lab([4096, 16384, 32768])
    assert [lab.place(gpu_mem="8G") for _ in range(3)] == [("n1", 1, 500), ("n1", 1, 500), ("n1", 2, 250)]


@pytest.mark.parametrize(("is_allowed", "count"), [(False, 1), (True, 2)])
def test_users_share_a_gpu_only_if_that_is_allowed(is_allowed, count):
    lab = Lab([40_000], share_gpus_between_users=is_allowed)
    lab.ask(ALICE, gpus="0.25")
    lab.ask(BOB, gpus="0.25")
    assert (len(lab.cycle()), lab.cycle()) == (count, [])


@pytest.mark.parametrize("gpus", ["1", "0.25"])
def test_stream_of_parts_does_not_starve_another_user(gpus):
    lab = Lab([40_000])
    running = [lab.ask(gpus="0.25")]
    lab.cycle()
    waiting = lab.ask(BOB, gpus=gpus)
    for _ in range(3):
        lab.now_s += 600
        lab.ask(gpus="0.25")
        running += lab.cycle()
        if running and waiting not in running:
            lab.finish(running.pop(0))
    assert lab.state(waiting) is JobState.RUNNING


def test_quota_counts_the_fraction():
    lab = Lab([40_000, 40_000])
    lab.set_quota("per-user", gpus=1)
    jobs = [lab.ask(gpus="0.2") for _ in range(6)]
    assert lab.cycle() == jobs[:5]
    lab.finish(jobs[0])
    whole = lab.ask(gpus="1")
    assert lab.quotas()["alice"].used["gpus"] == 0.8
    lab.kill(jobs[5])
    assert lab.cycle() == []
    assert "running jobs hold 0.8, and it needs 1 more" in lab.why(whole)


def test_fair_share_counts_the_fraction():
    lab = Lab([40_000])
    job_id = lab.sbatch(ALICE, 0, tres_per_job="gres/milligpu:250", cpus_per_task=1, pn_min_memory=10)
    lab.cycle()
    job = lab.job(job_id)
    assert tres.allocated_tres(lab.cluster, job.spec, job.partition, job.allocation)[BILLING] == CPUS // 4


def test_job_learns_its_gpu_and_part():
    lab = Lab([1000, 40_000])
    job_id = lab.ask(gpu_mem="10000")
    lab.cycle()
    states = job_gres_states(lab.job(job_id), lab.cluster)
    (variables,) = compute_gres_access(NodeGres(gpus_of(1000, 40_000)), states, 0).variables
    names = "CUDA_VISIBLE_DEVICES", "FLURM_GPU_FRACTION", "FLURM_GPU_MEMORY_MIB"
    assert [variables[name] for name in names] == ["1", "0.25", "10000"]


@pytest.mark.parametrize(
    ("used_mib", "is_ended"),
    [([39_000], False), ([29_000, 100], False), ([31_000, 100], True), ([10_700, 0, 0, 0], False),
     ([10_700, 9_700, 9_700, 9_700], True)],
)  # fmt: skip
def test_job_is_ended_only_if_it_takes_what_others_asked_for(used_mib, is_ended):
    lab = Lab([40_000])
    jobs = [lab.ask(gpus="0.25") for _ in used_mib]
    lab.cycle()
    assert lab.measure(dict(zip(jobs, used_mib, strict=True))) == jobs[:is_ended]


def test_ended_job_says_why_and_spares_its_node_and_neighbours():
    lab = Lab([40_000])
    greedy, other = lab.ask(gpus="0.5"), lab.ask(gpus="0.5")
    lab.cycle()
    for _ in range(2):
        assert lab.measure({greedy: 25_000, other: 15_000}) == [greedy]
    assert lab.job(greedy).reason_text == "GPUMemory: used 25000 MiB of shared GPU 0 on n1, but its part is 20000 MiB"
    assert not lab.cluster.node_failures


@pytest.mark.parametrize(("options", "limit"), [({"gpus": "0.25"}, "0.2308"), ({"gpu_mem": "400"}, "0.0050")])
def test_frameworks_are_limited_to_the_part_less_their_context(options, limit):
    environment = Lab([40_000, 40_000]).environment({}, **options)
    del environment["FLURM_GPU_DEFAULTS"]
    assert environment == {
        "XLA_PYTHON_CLIENT_PREALLOCATE": "false",
        "XLA_PYTHON_CLIENT_MEM_FRACTION": limit,
        "TF_FORCE_GPU_ALLOW_GROWTH": "true",
        "PYTORCH_ALLOC_CONF": f"per_process_memory_fraction:{limit}",
    }


@pytest.mark.parametrize(
    ("name", "replaced"),
    [("TF_FORCE_GPU_ALLOW_GROWTH", "TF_FORCE_GPU_ALLOW_GROWTH"),
     ("PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_ALLOC_CONF"), ("XLA_CLIENT_MEM_FRACTION", "XLA_PYTHON_CLIENT_MEM_FRACTION")],
)  # fmt: skip
def test_users_own_setting_of_a_framework_is_kept(name, replaced):
    environment = Lab([40_000, 40_000]).environment({name: "mine"}, gpus="0.25")
    assert {key: environment[key] for key in environment.keys() & {name, replaced}} == {name: "mine"}


@pytest.mark.parametrize(
    ("own", "added"),
    [("expandable_segments:True, max_split_size_mb:64", ",per_process_memory_fraction:0.2308"),
     ("per_process_memory_fraction:0.1", "")],
)  # fmt: skip
def test_limit_joins_the_users_settings_of_pytorchs_allocator_in_this_job_only(own, added):
    lab = Lab([40_000, 40_000])
    inside = lab.environment({"PYTORCH_ALLOC_CONF": own}, gpus="0.25")
    assert inside["PYTORCH_ALLOC_CONF"] == own + added
    assert lab.environment(inside, gpus="0.25") == inside
    assert lab.environment(inside, gpus="1") == {"PYTORCH_ALLOC_CONF": own}


def test_job_that_a_job_submits_does_not_inherit_its_limits():
    lab, own = Lab([40_000, 40_000]), {"TF_FORCE_GPU_ALLOW_GROWTH": "true"}
    inside = lab.environment(own, gpus="0.25") | {"XLA_PYTHON_CLIENT_PREALLOCATE": "true"}
    assert lab.environment(inside, gpus="1") == own | {"XLA_PYTHON_CLIENT_PREALLOCATE": "true"}
    assert lab.environment(inside, gpus="0.5")["XLA_PYTHON_CLIENT_MEM_FRACTION"] == "0.4808"


@pytest.mark.parametrize("options", ["", "--retries 1"])
@pytest.mark.parametrize("is_decided_first", [False, True])
def test_job_that_fails_during_an_overdraft_runs_again_without_its_neighbor(options, is_decided_first):
    lab = Lab([40_000])
    modest, greedy = lab.start_neighbors(options)
    if is_decided_first:
        lab.decide()
        lab.finish_epilogs(greedy)
        lab.report({})
    assert lab.exit(modest) is JobState.PENDING
    lab.decide()
    assert (lab.state(greedy), lab.job(modest).retries_used) == (JobState.FAILED, 0)
    assert lab.job(modest).spec.begin_s > lab.now_s + lab.cluster.settings.kill_wait_s
    assert not lab.cluster.node_failures


def test_second_failure_during_an_overdraft_counts():
    lab = Lab([40_000])
    modest, greedy = lab.start_neighbors()
    lab.exit(modest)
    lab.exit(greedy)
    lab.now_s += 60
    lab.do(c.WakeJobs(now_s=lab.now_s))
    greedy = lab.ask(gpus="0.25")
    assert sorted(lab.cycle()) == [modest, greedy]
    lab.report({greedy: 35_000})
    assert lab.exit(modest) is JobState.FAILED


def test_job_beside_an_overdrawing_job_that_is_being_killed_runs_again():
    lab = Lab([40_000])
    modest, greedy = lab.start_neighbors()
    lab.decide()
    lab.now_s += OVERDRAFT_MEMORY_S
    lab.report({greedy: 35_000})
    assert lab.exit(modest) is JobState.PENDING


def test_overdraft_does_not_explain_a_later_failure():
    lab = Lab([40_000])
    modest, _ = lab.start_neighbors()
    lab.now_s += OVERDRAFT_MEMORY_S + 1
    assert lab.exit(modest) is JobState.FAILED


def test_overdraft_reruns_neither_its_own_job_nor_one_that_succeeds():
    lab = Lab([40_000])
    modest, greedy = lab.start_neighbors()
    assert (lab.exit(greedy), lab.exit(modest, 0)) == (JobState.FAILED, JobState.COMPLETED)


def test_job_that_may_not_be_requeued_fails_during_an_overdraft():
    lab = Lab([40_000], job_requeue=False)
    assert lab.exit(lab.start_neighbors()[0]) is JobState.FAILED


def test_history_and_accounting_name_the_overdrawing_job():
    lab = Lab([40_000])
    modest, greedy = lab.start_neighbors()
    lab.exit(modest)
    reply = f"[{encode_reply_item(to_job_runs(lab.job(modest)))}]"
    assert [run.overdrawn_by for run in decode_reply(reply)[0].runs] == [greedy]
    assert decode_comment(accounting_comment(lab.cluster, modest, 0)).overdrawn_by == greedy


@pytest.mark.parametrize("gpus", ["4", "1", "0.25"])
@pytest.mark.parametrize("has_room", [False, True])
def test_busy_gpus_leave_room_for_a_job_without_any(gpus, has_room):
    lab = Lab([40_000] * 4, room_for_cpu_jobs=has_room)
    for _ in range(20):
        lab.sbatch(ALICE, 0, tres_per_job=describe(gpus=gpus).tres_per_job)
    assert len(lab.cycle()) == 4 / float(gpus)
    small = lab.sbatch(BOB, 0)
    assert lab.cycle() == [small] * has_room

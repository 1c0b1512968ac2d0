"""Under `proportional_defaults`, a job's default memory and CPUs follow its share of each node."""

import random

import pytest

from flurm.bridge.info.requested import reported_memory
from flurm.bridge.info.resources import cpu_groups
from flurm.bridge.nodes.credentials import format_tasks_per_node
from flurm.bridge.nodes.launch import batch_launch
from flurm.core import commands as c
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import BILLING, CPU, MEMORY
from flurm.core.records.steps import StepSpec
from flurm.core.select import placement
from protocol.versions import Version
from tests.support.scheduling.site import SchedulingSite, make_spec, run_hetjob
from tests.thorough import thorough_only

NODES = {"big": (2, 16, 2, 64_000, 8), "small": (1, 8, 1, 6_000, 2), "plain": (1, 4, 1, 4_000, 0)}
"""The sockets, cores per socket, threads per core, memory and GPUs of each node."""


class Lab(SchedulingSite):
    """Unequal nodes, with no default memory other than the proportional one."""

    def __init__(self, *lines, nodes=NODES, partition="", is_on=True):
        records = [
            f"NodeName={name} Sockets={sockets} CoresPerSocket={cores} ThreadsPerCore={threads} RealMemory={memory}"
            + (f" Gres=gpu:{gpus},shard:{4 * gpus}" if gpus else "")
            for name, (sockets, cores, threads, memory, gpus) in nodes.items()
        ]
        super().__init__(*records, f"PartitionName=lab Nodes={','.join(nodes)} {partition}", *lines)
        settings = self.cluster.settings.with_(proportional_defaults=is_on, default_memory_per_cpu_mib=None)
        self.cluster = self.cluster.with_(settings=settings, shape_version=self.cluster.shape_version + 1)
        for name, (sockets, cores, threads, memory, gpus) in nodes.items():
            near = [(1 << cores) - 1 << cores * (n * sockets // gpus) for n in range(gpus)]
            devices = [Device("gpu", n, cores=mask) for n, mask in enumerate(near)]
            devices += [device.with_(name="shard", count=4) for device in devices]
            facts = NodeFacts(cpus=sockets * cores * threads, real_memory_mib=memory, is_flurm=True)
            self.execute(c.RegisterNode(name, facts, reported_gres=tuple(devices), now_s=self.now_s))

    def start(self, cpus=1, gpus=0, on=None, **options):
        request = {"tres_per_node": f"gres/gpu:{gpus}"} if gpus else {}
        return self.run(cpus, partition="lab", required_nodes=on, **request | options)

    def held(self, job_id):
        """Return the CPUs and memory on each node, or None if the job is not running."""
        allocation = self.job(job_id).allocation
        return allocation and [(share.held.cpus, share.held.memory_mib) for share in allocation.shares]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"on": "plain"}, [(1, 1000)]),
        ({"on": "big", "cpus": 16}, [(16, 16_000)]),
        ({"on": "big", "gpus": 1}, [(8, 8000)]),
        ({"on": "big", "gpus": 8}, [(64, 64_000)]),
        ({"on": "small", "gpus": 1}, [(4, 3000)]),
        ({"on": "big,small", "gpus": 1, "cpus": 2, "min_nodes": 2}, [(8, 8000), (4, 3000)]),
        ({"on": "big", "gpus": 1, "cpus": 32}, [(32, 32_000)]),
        ({"on": "big", "gpus": 4, "cpus_per_task": 2}, [(2, 32_000)]),
        ({"on": "big", "gpus": 4, "cpus_per_tres": "gres/gpu:2"}, [(8, 32_000)]),
        ({"on": "big", "gpus": 4, "min_cpus_per_node": 4}, [(4, 32_000)]),
        ({"on": "big", "gpus": 4, "cpus": 4, "ntasks_per_node": 4, "min_cpus_per_node": 4}, [(32, 32_000)]),
        ({"on": "big", "gpus": 4, "memory_per_node_mib": 100}, [(32, 100)]),
        ({"on": "big", "gpus": 2, "mem_per_tres": "gres/gpu:100"}, [(16, 200)]),
        ({"on": "big", "gpus": 2, "memory_per_node_mib": 0}, [(16, 64_000)]),
        ({"on": "big", "gpus": 2, "threads_per_core": 1}, [(16, 16_000)]),
        ({"on": "big", "cpus": 2, "tres_per_task": "gres/gpu:1"}, [(16, 16_000)]),
        ({"on": "big", "tres_per_socket": "gres/gpu:2", "sockets_per_node": 2}, [(32, 32_000)]),
        ({"on": "big", "tres_per_node": "gres/shard:2"}, [(4, 4000)]),
        ({"cpus": 2, "tres_per_job": "gres/gpu:10"}, [(64, 64_000), (8, 6000)]),
        ({"on": "big,small,plain", "cpus": 3, "min_nodes": 3, "exclusive": 0}, [(64, 64_000), (4, 4000), (8, 6000)]),
    ],
)
def test_job_gets_its_share_of_each_node(options, expected):
    lab = Lab()
    assert lab.held(lab.start(**options)) == expected


def test_memory_per_cpu_covers_the_default_cpus_as_far_as_the_node_has_it():
    lab = Lab()
    assert lab.held(lab.start(gpus=1, on="big", memory_per_cpu_mib=100)) == [(8, 800)]
    assert lab.held(lab.start(gpus=2, on="small", memory_per_cpu_mib=2500)) == [(2, 5000)]


def test_nothing_changes_without_the_setting():
    lab = Lab(is_on=False)
    assert lab.held(lab.start(gpus=1, on="big")) == [(2, 64_000)]


@pytest.mark.parametrize(
    ("partition", "expected"),
    [
        ("DefMemPerNode=500", (16, 500)),
        ("DefMemPerCPU=10", (16, 160)),
        ("DefMemPerGPU=300", (16, 600)),
        ("DefCpuPerGPU=2", (4, 16_000)),
        ("MaxMemPerNode=1000", (16, 1000)),
        ("MaxMemPerCPU=100", (16, 1600)),
        ("MaxCPUsPerNode=6", (6, 16_000)),
    ],
)
def test_defaults_and_limits_of_the_partition_take_precedence(partition, expected):
    lab = Lab(partition=partition)
    assert lab.held(lab.start(gpus=2, on="big")) == [expected]


def test_every_gpu_of_a_node_can_run_a_job_with_cores_near_it():
    lab = Lab(nodes={"odd": (2, 7, 2, 10_001, 6)})
    shares = [lab.job(lab.start(gpus=1)).allocation.shares[0] for _ in range(6)]
    devices = lab.cluster.nodes["odd"].devices
    assert [(share.held.cpus, share.held.memory_mib) for share in shares] == [(4, 1666)] * 6
    assert all(share.cores & ~devices[share.gres[0].index].cores == 0 for share in shares)


def test_small_job_does_not_keep_a_job_from_all_gpus_of_its_node():
    lab = Lab()
    lab.start(cpus=4, on="big")
    assert lab.held(lab.start(gpus=8, on="big")) == [(60, 60_000)]


def test_job_waits_for_half_of_its_default_memory_and_is_told_so():
    lab = Lab()
    first = lab.start(on="big", memory_per_node_mib=40_000)
    waiting = lab.start(gpus=8, on="big")
    assert lab.held(waiting) is None
    assert "--mem" in lab.explain(waiting)
    lab.cancel(first)
    assert lab.held(waiting) == [(64, 64_000)]


def test_job_total_of_gpus_is_spread_if_one_node_lacks_the_memory():
    lab = Lab()
    lab.start(on="big", memory_per_node_mib=56_000)
    assert lab.held(lab.start(cpus=2, tres_per_job="gres/gpu:4")) == [(16, 8000), (8, 6000)]


@pytest.mark.parametrize("other", [{"memory_per_node_mib": 2500}, {"cpus": 6, "memory_per_node_mib": 1}])
def test_node_with_the_full_share_free_is_preferred(other):
    lab = Lab(nodes=dict.fromkeys("ab", (1, 8, 1, 4000, 2)))
    lab.start(on="a", **other)
    job = lab.start(gpus=1)
    assert (lab.job(job).node_names, lab.held(job)) == (("b",), [(4, 2000)])


def test_node_without_enough_memory_does_not_hide_the_others():
    lab = Lab(nodes=dict.fromkeys("abcd", (1, 4, 1, 4000, 0)))
    lab.start(on="a", memory_per_node_mib=3900)
    lab.start(cpus=4, on="b")
    assert lab.job(lab.start()).node_names == ("c",)


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({"max_tres_pj": {CPU: 10}}, (10, 32_000)),
        ({"max_tres_pn": {CPU: 5}}, (4, 32_000)),
        ({"grp_tres": {CPU: 2, MEMORY: 500}}, (2, 500)),
        ({"max_tres_pn": {MEMORY: 1000}}, (32, 1000)),
        ({"max_tres_mins_pj": {CPU: 80}}, (8, 32_000)),
        ({"max_tres_pj": {BILLING: 8}}, (2, 2000)),
    ],
)
def test_defaults_shrink_to_accounting_limits(limits, expected):
    lab = Lab("AccountingStorageEnforce=limits")
    lab.set_limits("physics", **limits)
    assert lab.held(lab.start(gpus=4, on="big")) == [expected]


def test_job_waits_instead_of_taking_the_last_bit_of_a_shared_memory_limit():
    lab = Lab("AccountingStorageEnforce=limits")
    lab.set_limits("physics", grp_tres={MEMORY: 9000})
    assert [lab.held(lab.start(gpus=1, on="big")) for _ in range(2)] == [[(8, 8000)], None]


@pytest.mark.parametrize(("cpus", "expected"), [(2, [[(6, 4500)], [(2, 1500)]]), (6, [[(1, 750)], [(6, 4500)]])])
def test_components_of_a_hetjob_fit_on_one_node(cpus, expected):
    lab = Lab(nodes={"small": NODES["small"]})
    jobs = run_hetjob(lab, make_spec(partition="lab", tres_per_node="gres/gpu:2"), make_spec(cpus, partition="lab"))
    assert [lab.held(job) for job in jobs] == expected


def test_default_cpus_add_no_tasks():
    lab = Lab()
    job = lab.job(lab.start(gpus=1, on="big,small", min_nodes=2, num_tasks=None))
    assert cpu_groups(job) == ([8, 4], [1, 1])
    assert format_tasks_per_node(job, lab.cluster) == "2,1"


@pytest.mark.parametrize(("is_flurm", "expected"), [(True, (2, 1)), (False, (0, 4))])
def test_batch_launch_has_no_memory_request_and_a_task_count_only_for_flurmd(is_flurm, expected):
    lab = Lab()
    job, node = lab.job(lab.start(gpus=1, on="big", num_tasks=None)), lab.cluster.nodes["big"]
    cluster = lab.cluster.with_(
        nodes=lab.cluster.nodes.set("big", node.with_(facts=node.facts.with_(is_flurm=is_flurm)))
    )
    job = job.with_(script=job.script.with_(digest="d"))
    launch = batch_launch(
        job, cluster, version=Version.V22_05, blobs={"d": b""}, config=lab.config, signer=None, now_s=0
    )
    assert (launch.ntasks, launch.cpus_per_task, launch.pn_min_memory) == (*expected, 0)


def test_steps_overlap_one_that_has_the_whole_job():
    lab = Lab()
    job = lab.start(gpus=1, on="big")
    for overlap in (False, True, True):
        spec = StepSpec(whole_nodes=True, overlap=overlap)
        lab.execute(c.CreateStep(now_s=lab.now_s, user_id=lab.job(job).spec.user_id, job_id=job, spec=spec))
    assert [step.shares[0].held.memory_mib for step in lab.cluster.steps[job].running] == [8000] * 3


def test_listings_show_an_estimate_and_then_the_allocated_memory():
    lab = Lab()
    job = lab.submit(partition="lab", tres_per_node="gres/gpu:1", required_nodes="small")
    assert reported_memory(lab.cluster, lab.job(job), {}) == 8000
    lab.wait()
    assert reported_memory(lab.cluster, lab.job(job), {}) == 3000


def assert_nothing_is_allocated_twice(lab):
    shares = [share for job in lab.cluster.active_jobs() for share in job.allocation.shares]
    for node in lab.cluster.nodes.values():
        on_node = [share for share in shares if share.node == node.index]
        assert sum(share.cores for share in on_node) == node.used_cores
        assert sum(share.held.memory_mib for share in on_node) <= node.real_memory_mib
        assert all(share.held.memory_mib for share in on_node)


def random_request(rng):
    gpus = rng.choice(
        [{}, *({f"tres_per_{unit}": f"gres/gpu:{rng.randint(1, 3)}"} for unit in ("node", "job", "task"))]
    )
    choices = {
        "cpus_per_task": [None, None, 3], "memory_per_node_mib": [None, None, None, 3000], "min_nodes": [1, 1, 2],
        "threads_per_core": [None, None, 1], "ntasks_per_core": [None, None, 1], "exclusive": [None] * 6 + [0],
        "bit_flags": [0, 0, 0x10], "minutes": [1, 2, 5],
    }  # fmt: skip
    return {"cpus": rng.randint(2, 5)} | gpus | {name: rng.choice(values) for name, values in choices.items()}


@thorough_only
@pytest.mark.parametrize("seed", range(6))
def test_every_job_that_runs_without_the_defaults_runs_with_them(seed):
    rng = random.Random(seed)
    line = f"SelectTypeParameters=CR_{('Core', 'CPU', 'Socket')[seed % 3]}_Memory"
    lab, before = Lab(line), Lab(line, is_on=False)
    for request in [random_request(rng) for _ in range(30)]:
        spec = make_spec(partition="lab", **request)
        problem = placement.find_infeasibility(
            before.cluster, placement.resource_request_of(spec), before.cluster.partitions["lab"]
        )
        if problem is None:
            assert isinstance(lab.start(**request), int)
            assert_nothing_is_allocated_twice(lab)
    for _ in range(200):
        lab.wait(60)
        assert_nothing_is_allocated_twice(lab)
    assert not lab.cluster.pending

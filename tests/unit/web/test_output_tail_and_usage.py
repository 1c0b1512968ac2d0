"""Tests of fetching a job's output tail and usage samples from fake nodes."""

import asyncio
import threading
from collections import Counter
from types import SimpleNamespace

import pytest

from flurm.client.output.tail import TAIL_BYTES, to_display_lines
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import CPU, MEMORY
from flurm.core.records.step_usage import StepUsage, TresUsage
from flurm.net import rpc
from flurm.node import usage_history
from flurm.slurm.step_usage import to_wire
from flurm.web.pages import probes, usage_sampler
from flurm.web.pages.probes import NodeProbes
from flurm.web.pages.usage_sampler import UsageSample, merge_shortest_pair, parse_usage_history
from protocol.auth import Authenticator, NoneSigner
from protocol.extensions import TO_NODE, decode_request, find_extension
from protocol.job_output import CHUNK_BYTES
from protocol.messages import ForwardData, StepStat
from tests.support.core.world import ALICE, World

LINE_BYTES = 16


class FakeNodes:
    """Two nodes, each with a job whose output is `size` bytes of numbered lines."""

    def __init__(self, size: int, is_flurm: bool = True) -> None:
        world = World()
        self.jobs = [world.job(world.start(num_tasks=2)) for _ in range(2)]
        nodes = {name: node.with_(facts=NodeFacts(is_flurm=is_flurm)) for name, node in world.cluster.nodes.items()}
        self.size, self.request_uids, self.hung_node, self.release = size, [], None, threading.Event()
        self.env = SimpleNamespace(
            published=SimpleNamespace(cluster=world.cluster.with_(nodes=nodes)), node_uids={}, call_node=self.call,
            authority=Authenticator(NoneSigner(0, 0, "")),
        )  # fmt: skip

    def call(self, address, msg_type, record, *, signer, **_):
        """Serve one chunk of output, or block and then fail if the node is hung."""
        if address[0] == self.hung_node:
            self.release.wait()
            raise rpc.UnreachableError
        self.request_uids.append(signer.uid)
        request = decode_request(find_extension(TO_NODE, record), record)
        if request.for_status:
            return rpc.RpcResponse(None, msg_type, ForwardData("/out", 0, b"1 %d" % self.size))
        offset = request.offset
        end = max(offset, min(self.size, offset + CHUNK_BYTES))
        # Only lines near the end are ever shown.
        first = max(offset, min(end, self.size - 2 * TAIL_BYTES)) // LINE_BYTES
        lines = (
            b"".join(b"%015d\n" % number for number in range(first, end // LINE_BYTES + 1))
            if end > self.size - 2 * TAIL_BYTES
            else b""
        )
        data = (b"." * (first * LINE_BYTES - offset) + lines[max(0, offset - first * LINE_BYTES) :]).ljust(
            end - offset, b"."
        )
        return rpc.RpcResponse(None, msg_type, ForwardData("/out", 0, data[: end - offset]))


@pytest.fixture(autouse=True)
def _no_timeouts_or_caching(monkeypatch):
    monkeypatch.setattr(probes, "MAX_WAIT_S", 100)
    monkeypatch.setattr(probes, "OUTPUT_TTL_S", 0)


@pytest.mark.parametrize(
    "size",
    [
        16,
        TAIL_BYTES + 16,
        CHUNK_BYTES - 16,
        CHUNK_BYTES,
        CHUNK_BYTES + 16,
        2 * CHUNK_BYTES - TAIL_BYTES,
        7 * CHUNK_BYTES,
        10 << 30,
    ],
)
def test_tail_of_any_file_size_takes_few_requests_as_job_owner(size):
    nodes = FakeNodes(size)
    tail = asyncio.run(NodeProbes(nodes.env).tail(nodes.jobs[0], "stdout"))
    lines = range(size // LINE_BYTES)[-probes.MAX_LINES :]
    assert (tail.size, tail.is_complete, list(map(int, tail.text.split()))) == (size, size == 16, list(lines))
    assert len(nodes.request_uids) <= 3 and set(nodes.request_uids) == {ALICE}


def test_grown_file_takes_one_request_and_truncated_file_is_reread():
    nodes = FakeNodes(5 * CHUNK_BYTES)

    async def sizes():
        """Yield (reported size, number of requests) as the file grows and then shrinks."""
        prober = NodeProbes(nodes.env)
        for nodes.size in (5 * CHUNK_BYTES, 5 * CHUNK_BYTES + 160, 160, 0):
            nodes.request_uids.clear()
            yield (await prober.tail(nodes.jobs[0], "stdout")).size, len(nodes.request_uids)

    async def scenario():
        return [result async for result in sizes()]

    _, grown, truncated, emptied = asyncio.run(scenario())
    assert (grown, truncated[0], emptied[0]) == ((5 * CHUNK_BYTES + 160, 1), 160, 0)


def test_hung_node_blocks_neither_page_nor_other_nodes(monkeypatch):
    nodes = FakeNodes(16)
    nodes.hung_node = nodes.jobs[0].batch_host

    async def scenario():
        prober = NodeProbes(nodes.env)
        with monkeypatch.context() as patch:
            patch.setattr(probes, "MAX_WAIT_S", 0)
            waiting = [await prober.tail(nodes.jobs[0].with_(id=number), "stdout") for number in range(9, 99)]
        other = await prober.tail(nodes.jobs[1], "stdout")
        nodes.release.set()
        return waiting[0].failure, other.size, (await prober.tail(nodes.jobs[0], "stdout")).failure

    assert asyncio.run(scenario()) == (
        f"Loading output from {nodes.hung_node} …",
        16,
        f"Node {nodes.hung_node} is not responding.",
    )


def test_output_is_not_requested_from_slurmd():
    nodes = FakeNodes(16, is_flurm=False)
    assert "Slurm's slurmd" in asyncio.run(NodeProbes(nodes.env).tail(nodes.jobs[0], "stdout")).failure
    assert nodes.request_uids == []


def test_escape_sequences_and_carriage_returns_render_like_terminal():
    written = "\x1b[1;32mok\x1b[0m\r\n 10%\r 50%\r100%\n\x1b]0;title\x07last"
    assert to_display_lines(written) == ["ok", "100%", "last"]


def test_merged_samples_preserve_cpu_time_and_peak_memory():
    samples = [UsageSample(0, 100, 1, 5), UsageSample(100, 101, 4, 9), UsageSample(101, 104, 0, 2)]
    assert merge_shortest_pair(samples) == [samples[0], UsageSample(100, 104, 1, 9)]


async def empty_usage_history(job, name):
    return b""


def test_usage_history_sums_steps_and_omits_earlier_run():
    recorded = b"10.0 20.0 9000 1\n100.0 102.0 2000 1048576\n101.0 103.0 4000 2097152\nno line\n103.0 104"
    assert parse_usage_history(recorded, 100) == [
        UsageSample(100, 101, 1, 1),
        UsageSample(101, 102, 3, 3),
        UsageSample(102, 103, 2, 2),
    ]
    assert len(parse_usage_history(b"100.0 9999999.0 1 1\n", 100)) == usage_sampler.MAX_HISTORY_SAMPLES


def test_node_usage_history_is_bounded_and_loses_no_cpu_time(tmp_path, monkeypatch):
    clock = SimpleNamespace(now_s=1000)
    monkeypatch.setattr(usage_history, "time", SimpleNamespace(time=lambda: clock.now_s))
    monkeypatch.setattr(usage_history, "MAX_FILES", 10)
    step = usage_history.UsageHistory(tmp_path, 1)
    for clock.now_s in range(1030, 1000 + 86_400, 30):
        step.record((clock.now_s - 1000) * 2000, 5 << 20)
    recorded = usage_history.read_usage_history(tmp_path, 1)
    assert recorded.count(b"\n") < 200
    assert {(round(sample.cpus, 3), round(sample.memory_mib, 3)) for sample in parse_usage_history(recorded, 1000)} == {
        (2, 5)
    }
    monkeypatch.setattr(usage_history, "MAX_FILE_BYTES", len(recorded))
    for job_id in range(1, 30):
        usage_history.UsageHistory(tmp_path, job_id).record(1, 1)
        assert job_id > 1 or usage_history.read_usage_history(tmp_path, 1) == recorded
    assert len(list((tmp_path / usage_history.USAGE_DIR).iterdir())) <= 10


def test_cpu_time_is_converted_to_busy_cpus_from_start_to_end(monkeypatch):
    world = World()
    job = world.job(world.start())
    env, clock = SimpleNamespace(published=world), SimpleNamespace(time=lambda: world.now_s)
    cpu_ms = iter([50_000, 54_000])

    async def fake_step_stat(node, msg_type, step, owners_job):
        gauges = [
            TresUsage(*values, (0, 0, 0), (0, 0, 0)) for values in ((CPU, "in", next(cpu_ms)), (MEMORY, "in", 3 << 20))
        ]
        return StepStat(jobacct=to_wire(StepUsage(gauges=tuple(gauges))))

    async def fake_sleep(seconds):
        world.now_s += int(seconds)
        if world.now_s > job.start_s + 102:
            world.end(job.id)

    async def scenario():
        sampler = usage_sampler.UsageSampler(
            env, SimpleNamespace(call_node=fake_step_stat, fetch_usage_history=empty_usage_history)
        )
        sampler.watch(job)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        return sampler.samples(job)

    monkeypatch.setattr(usage_sampler, "time", clock)
    monkeypatch.setattr(usage_sampler, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": fake_sleep}))
    world.now_s += 100
    assert asyncio.run(scenario()) == [UsageSample(1000, 1100, 0.5, 3), UsageSample(1100, 1102, 2, 3)]


def test_one_users_jobs_do_not_evict_others_from_sampler():
    world = World()
    job = world.job(world.start())

    async def scenario():
        sampler = usage_sampler.UsageSampler(
            SimpleNamespace(published=World()), SimpleNamespace(fetch_usage_history=empty_usage_history)
        )
        sampler.watch(job.with_(spec=job.spec.with_(user_id=7)))
        for number in range(2, 2 * usage_sampler.MAX_JOBS):
            sampler.watch(job.with_(id=number))
        return Counter(entry.uid for entry in sampler._watched.values())

    assert asyncio.run(scenario()) == {7: 1, ALICE: 32}

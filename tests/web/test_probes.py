"""The end of an output and a job's usage, from nodes that are made up."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from types import SimpleNamespace

import pytest

from flurm.accounting.measured import to_wire
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.registry import CPU, MEMORY
from flurm.core.records.used import Gauge, Used
from flurm.net import rpc
from flurm.node import course
from flurm.node.outputs import PIECE
from flurm.web.pages import meter, probes
from flurm.web.pages.meter import Sample, past_of, thinned
from flurm.web.pages.probes import TAIL, Probes, as_on_a_terminal
from protocol.auth import NoneSigner
from protocol.job_output import OutputPiece
from protocol.messages import ForwardData, StepStat
from tests.core.world import ALICE, World

LINE = 16


class Nodes:
    """Two, each with a job whose output is numbered lines."""

    def __init__(self, size: int, is_flurm: bool = True) -> None:
        world = World()
        self.jobs = [world.job(world.start(num_tasks=2)) for _ in range(2)]
        nodes = {name: node.with_(facts=NodeFacts(is_flurm=is_flurm)) for name, node in world.cluster.nodes.items()}
        self.size, self.asked_by, self.hanging, self.goes_on = size, [], None, threading.Event()
        self.env = SimpleNamespace(
            published=SimpleNamespace(cluster=SimpleNamespace(nodes=nodes)), node_uids={}, call_node=self.call,
            authority=SimpleNamespace(signer=NoneSigner(0, 0, "")),
        )  # fmt: skip

    def call(self, address, msg_type, record, *, signer, **_):
        if address[0] == self.hanging:
            self.goes_on.wait()
            raise rpc.Unreachable
        self.asked_by.append(signer.uid)
        offset = OutputPiece.at(record.address).offset
        end = max(offset, min(self.size, offset + PIECE))
        first = max(offset, min(end, self.size - 2 * TAIL)) // LINE  # what is far from the end is never shown
        lines = (
            b"".join(b"%015d\n" % number for number in range(first, end // LINE + 1))
            if end > self.size - 2 * TAIL
            else b""
        )
        data = (b"." * (first * LINE - offset) + lines[max(0, offset - first * LINE) :]).ljust(end - offset, b".")
        return rpc.Answer(None, msg_type, ForwardData("/out", 0, data[: end - offset]))


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr(probes, "WAITED_S", 100)
    monkeypatch.setattr(probes, "FRESH_S", 0)


@pytest.mark.parametrize("size", [16, TAIL + 16, PIECE - 16, PIECE, PIECE + 16, 2 * PIECE - TAIL, 7 * PIECE, 10 << 30])
def test_the_end_of_a_file_of_any_size_is_found_with_few_questions_in_the_owners_name(size):
    nodes = Nodes(size)
    tail = asyncio.run(Probes(nodes.env).tail(nodes.jobs[0], "stdout"))
    lines = range(size // LINE)[-probes.MOST_LINES :]
    assert (tail.size, tail.is_whole, list(map(int, tail.text.split()))) == (size, size == 16, list(lines))
    assert len(nodes.asked_by) <= 25 and set(nodes.asked_by) == {ALICE}


def test_a_file_that_grows_costs_one_question_and_one_that_is_cut_is_found_again():
    nodes = Nodes(5 * PIECE)

    async def sizes():
        asking = Probes(nodes.env)
        for nodes.size in (5 * PIECE, 5 * PIECE + 160, 160, 0):
            nodes.asked_by.clear()
            yield (await asking.tail(nodes.jobs[0], "stdout")).size, len(nodes.asked_by)

    async def story():
        return [each async for each in sizes()]

    _, grown, cut, emptied = asyncio.run(story())
    assert (grown, cut[0], emptied[0]) == ((5 * PIECE + 160, 1), 160, 0)


def test_a_node_that_hangs_holds_up_no_page_and_no_other_node(monkeypatch):
    nodes = Nodes(16)
    nodes.hanging = nodes.jobs[0].batch_host

    async def story():
        asking = Probes(nodes.env)
        with monkeypatch.context() as hasty:
            hasty.setattr(probes, "WAITED_S", 0)
            waiting = [await asking.tail(nodes.jobs[0].with_(id=number), "stdout") for number in range(9, 99)]
        other = await asking.tail(nodes.jobs[1], "stdout")
        nodes.goes_on.set()
        return waiting[0].failure, other.size, (await asking.tail(nodes.jobs[0], "stdout")).failure

    assert asyncio.run(story()) == (
        f"Loading output from {nodes.hanging} …",
        16,
        f"Node {nodes.hanging} is not responding.",
    )


def test_of_slurms_own_daemon_no_output_is_asked():
    nodes = Nodes(16, is_flurm=False)
    assert "Slurm's slurmd" in asyncio.run(Probes(nodes.env).tail(nodes.jobs[0], "stdout")).failure
    assert nodes.asked_by == []


def test_output_reads_as_on_a_terminal():
    written = "\x1b[1;32mok\x1b[0m\r\n 10%\r 50%\r100%\n\x1b]0;title\x07last"
    assert as_on_a_terminal(written) == ["ok", "100%", "last"]


def test_samples_that_become_one_keep_the_work_done_and_the_peak():
    samples = [Sample(0, 100, 1, 5), Sample(100, 101, 4, 9), Sample(101, 104, 0, 2)]
    assert thinned(samples) == [samples[0], Sample(100, 104, 1, 9)]


async def no_past(job, name):
    return b""


def test_the_past_of_steps_on_nodes_is_added_up_and_an_earlier_run_is_left_out():
    noted = b"10.0 20.0 9000 1\n100.0 102.0 2000 1048576\n101.0 103.0 4000 2097152\nno line\n103.0 104"
    assert past_of(noted, 100) == [Sample(100, 101, 1, 1), Sample(101, 102, 3, 3), Sample(102, 103, 2, 2)]
    assert len(past_of(b"100.0 9999999.0 1 1\n", 100)) == meter.OF_THE_PAST


def test_what_a_node_notes_of_usage_has_bounds_and_loses_no_cpu_time(tmp_path, monkeypatch):
    clock = SimpleNamespace(now_s=1000)
    monkeypatch.setattr(course, "time", SimpleNamespace(time=lambda: clock.now_s))
    monkeypatch.setattr(course, "KEPT", 10)
    step = course.Course(tmp_path, 1)
    for clock.now_s in range(1030, 1000 + 86_400, 30):
        step.note((clock.now_s - 1000) * 2000, 5 << 20)
    noted = course.read(tmp_path, 1)
    assert noted.count(b"\n") < 200
    assert {(round(each.cpus, 3), round(each.memory_mib, 3)) for each in past_of(noted, 1000)} == {(2, 5)}
    monkeypatch.setattr(course, "LARGEST", len(noted))
    for job_id in range(1, 30):
        course.Course(tmp_path, job_id).note(1, 1)
        assert job_id > 1 or course.read(tmp_path, 1) == noted
    assert len(list((tmp_path / course.FOLDER).iterdir())) <= 10


def test_cpu_time_becomes_cpus_that_are_busy_from_the_jobs_start_until_its_end(monkeypatch):
    world = World()
    job = world.job(world.start())
    env, clock = SimpleNamespace(published=world), SimpleNamespace(time=lambda: world.now_s)
    cpu_ms = iter([50_000, 54_000])

    async def ask(node, msg_type, step, owners_job):
        gauges = [Gauge(*each, (0, 0, 0), (0, 0, 0)) for each in ((CPU, "in", next(cpu_ms)), (MEMORY, "in", 3 << 20))]
        return StepStat(jobacct=to_wire(Used(gauges=tuple(gauges))))

    async def pause(seconds):
        world.now_s += int(seconds)
        if world.now_s > job.start_s + 102:
            world.end(job.id)

    async def story():
        measuring = meter.Meter(env, SimpleNamespace(ask=ask, course=no_past))
        measuring.watch(job)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        return measuring.samples(job)

    monkeypatch.setattr(meter, "time", clock)
    monkeypatch.setattr(meter, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": pause}))
    world.now_s += 100
    assert asyncio.run(story()) == [Sample(1000, 1100, 0.5, 3), Sample(1100, 1102, 2, 3)]


def test_one_users_many_jobs_push_nobody_elses_out_of_the_meter():
    world = World()
    job = world.job(world.start())

    async def story():
        measuring = meter.Meter(SimpleNamespace(published=World()), SimpleNamespace(course=no_past))
        measuring.watch(job.with_(spec=job.spec.with_(user_id=7)))
        for number in range(2, 2 * meter.MOST_JOBS):
            measuring.watch(job.with_(id=number))
        return Counter(each.uid for each in measuring._watched.values())

    assert asyncio.run(story()) == {7: 1, ALICE: 32}

"""Behaviour under overload: all queues are bounded, clients are asked to retry, and reads still work."""

import contextlib
import queue
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

from actors.jobs.blob_collector import BlobCollector
from actors.jobs.timers import JobTimers
from actors.scheduler_engine import SchedulerEngine
from actors.tracer import MAX_SPANS, TRACER, GetRecentSpans, SpanBatch, Tracer
from flurm.bridge.info.stats import Counters
from flurm.config.records import Config
from flurm.controller import messages as m
from flurm.controller.mailbox_depth import MAX_BACKLOG, overloaded_mailboxes
from flurm.controller.messages import Tick
from flurm.controller.rpc.admission_control import STALL_THRESHOLD_S, AdmissionControl
from flurm.controller.tracing.spans import Span
from flurm.core.jobs.timers import DueWork
from flurm.core.records.cluster import Cluster
from flurm.net import rpc
from flurm.net.server.listener import Listener
from flurm.net.server.request_memory import SMALL_REQUEST_BYTES, MemoryAccount, RequestMemory, largest_account
from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, GenServer, NoReply, Ok, Overloaded, Reply, Supervisor, System, debug
from flurm.sched.plan import Plan
from flurm.storage.errors import StorageError
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import BatchComplete, EpilogComplete
from protocol.versions import Version
from tests.support.controller_environment import make_controller_env
from tests.support.faults.daemons import Daemons, RpcClient, RpcRejectedError
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

BUSY = 11  # EAGAIN
MAX_ADMITTED = 56
MIB = 1 << 20
MEMORY_LIMIT = 8 * MIB
READERS = 9
"""The number of threads that may each hold a 1 MiB read: the handlers and the slow-connection watcher."""


@pytest.fixture
def system():
    system = System()
    yield system
    system.stop()


class FixedReplyServer(GenServer):
    """A fake queue manager or scheduler plugin that records each call and returns a fixed reply."""

    def init(self, args):
        return Ok(args["answer"])

    def handle_call(self, request, sender, state):
        self.system.env.asked.put(type(request))
        return Reply(state, state)


def test_change_notifications_coalesce_into_one_plan(system, monkeypatch):
    monkeypatch.setattr("actors.scheduler_engine.BUILTIN_PLUGINS", {})
    system.env = make_controller_env(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=3_600_000),
        counters=Counters(),
        asked=queue.Queue(),
        scheduler_plugins={"flurm_sched_fifo": ""},
    )
    plugins = Supervisor(
        strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", FixedReplyServer, args={"answer": Plan()}),)
    )
    children = (
        Child("flurm_queue_manager", FixedReplyServer, args={"answer": ()}),
        Child("flurm_sched_plugin_sup", plugins),
    )
    system.start(Supervisor(children=children))
    system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
    calls = system.env.asked
    assert [calls.get(timeout=10), calls.get(timeout=10)] == [m.QueueOrder, m.MakePlan]

    engine = system.find("flurm_scheduler_engine")
    debug.suspend(system, "flurm_scheduler_engine")
    system.env.published.cluster = Cluster()
    before = engine.mailbox
    for _ in range(1000):
        system.cast("flurm_scheduler_engine", m.StateChanged())
    assert engine.mailbox - before <= 1
    debug.resume(system, "flurm_scheduler_engine")
    assert [calls.get(timeout=10), calls.get(timeout=10)] == [m.QueueOrder, m.MakePlan]
    assert system.call("flurm_scheduler_engine", "status")["cycles"] == 2


def test_queued_spans_coalesce_and_are_capped_at_ring_size(system):
    system.start(Supervisor(children=(Child(TRACER, Tracer),)))
    debug.suspend(system, TRACER)
    for first in range(0, MAX_SPANS + 2000, 100):
        system.cast(TRACER, SpanBatch(tuple(Span(str(number), 0.0, 1) for number in range(first, first + 100))))
    assert system.find(TRACER).mailbox <= 2  # the other may be the wake-up for the suspend request
    debug.resume(system, TRACER)
    assert system.call(TRACER, "status") == {"spans": MAX_SPANS, "total": MAX_SPANS + 2000}
    newest = system.call(TRACER, GetRecentSpans(limit=MAX_SPANS))
    assert [newest[0].name, newest[-1].name] == [str(MAX_SPANS + 1999), "2000"]


class SmallMailboxServer(GenServer):
    max_mailbox = 10


def test_suspended_process_with_long_mailbox_is_reported_overloaded(system):
    system.spawn(SmallMailboxServer, name="stuck")
    debug.suspend(system, "stuck")
    for _ in range(30):
        system.info("stuck", "hello")
    wait_until(lambda: overloaded_mailboxes(system.processes()).get("stuck", 0) >= 30)


class RecordingConsensus(GenServer):
    def handle_cast(self, message, state):
        self.system.env.proposed.put(message)
        return NoReply(state)


def test_timer_commands_do_not_pile_up_when_consensus_lags(system, monkeypatch):
    overdue = DueWork(timed_out=(7,), past_deadline=(), purgeable=(), wake=False)
    monkeypatch.setattr("actors.jobs.timers.find_due_work", lambda *args: overdue)
    monkeypatch.setattr(JobTimers, "tick_s", None)
    system.env = make_controller_env({"cluster": Cluster()}, proposed=queue.SimpleQueue(), config=Config())
    system.start(
        Supervisor(children=(Child("flurm_consensus", RecordingConsensus), Child("flurm_job_timers", JobTimers)))
    )
    consensus = system.find("flurm_consensus")
    debug.suspend(system, "flurm_consensus")
    for _ in range(3 * MAX_BACKLOG):
        system.info("flurm_job_timers", Tick())
    wait_until(lambda: system.find("flurm_job_timers").mailbox == 0)
    assert MAX_BACKLOG <= consensus.mailbox <= MAX_BACKLOG + 3
    debug.resume(system, "flurm_consensus")
    wait_until(lambda: consensus.mailbox == 0)
    while not system.env.proposed.empty():
        system.env.proposed.get()
    system.info("flurm_job_timers", Tick())
    assert system.env.proposed.get(timeout=10).token.command.ids == (7,)


def test_blob_collection_runs_in_the_background_and_reports_failure(system):
    threads = queue.SimpleQueue()

    def collect(keep, generation):
        threads.put(threading.current_thread().name)
        raise StorageError("disk failed")

    store = SimpleNamespace(blobs=SimpleNamespace(collect=collect, generation=0))
    system.env = make_controller_env({"cluster": Cluster()}, store=store, proposed=queue.SimpleQueue(), config=Config())
    system.info(system.spawn(BlobCollector), Tick())
    assert threads.get(timeout=10).endswith("deletes unused job scripts")
    wait_until(lambda: system.env.failures.current_problems() == {"deleting unused job scripts": "disk failed"})


def test_request_waits_for_free_admission_slot():
    admission = AdmissionControl(1)
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as slot:
        slot.enter_context(admission.admit("manager"))
        entered = threading.Event()

        def enter():
            with admission.admit("manager"):
                entered.set()

        future = pool.submit(enter)
        assert not entered.wait(0.05)
        slot.close()
        future.result(timeout=10)
        assert entered.is_set()
    assert len(admission) == 0


def test_stalled_admission_control_rejects_immediately():
    now_s = [0.0]
    admission = AdmissionControl(2, lambda: now_s[0])
    with admission.admit("manager"), admission.admit("manager"):
        now_s[0] = STALL_THRESHOLD_S + 0.1
        start_s = time.monotonic()
        with pytest.raises(Overloaded, match="request queue of manager"), admission.admit("manager"):
            pytest.fail("the request was admitted to a full queue")
        assert time.monotonic() - start_s < 0.2
    with admission.admit("manager"):
        assert len(admission) == 1


def test_request_memory_is_released_only_once():
    memory, account = RequestMemory(100), MemoryAccount()
    assert [memory.add(account, 60), memory.add(account, 60)] == [False, True]
    for _ in range(2):
        memory.release(account)
    assert (memory.used_bytes, memory.peak_bytes) == (0, 120)
    memory.add(account, 60)
    assert memory.used_bytes == 0, "data on a closed connection must not be buffered"


def test_small_requests_are_never_evicted():
    memory, accounts = RequestMemory(1), [MemoryAccount() for _ in range(3)]
    for account in accounts:
        memory.add(account, SMALL_REQUEST_BYTES)
    assert largest_account(accounts) is None
    memory.add(accounts[1], 1)
    assert largest_account(accounts) is accounts[1]


@pytest.fixture
def listener():
    listener = Listener("127.0.0.1", 0, max_message=MEMORY_LIMIT, max_memory=MEMORY_LIMIT)
    listener.open()
    yield listener
    listener.close()


def test_request_memory_limit_evicts_largest_request(listener):
    with contextlib.ExitStack() as stack:
        small, large = (stack.enter_context(socket.create_connection(listener.address)) for _ in range(2))
        small.sendall(struct.pack(">I", MEMORY_LIMIT) + bytes(MEMORY_LIMIT // 4))
        with _serving(listener):
            wait_until(lambda: listener.memory.used_bytes == MEMORY_LIMIT // 4 + 4)
            with contextlib.suppress(ConnectionError):
                large.sendall(struct.pack(">I", MEMORY_LIMIT) + bytes(MEMORY_LIMIT - 4))
            wait_until(lambda: listener.counters.dropped["memory"] == 1)
            wait_until(lambda: listener.memory.used_bytes == MEMORY_LIMIT // 4 + 4)
        assert small.send(b"x") == 1
    assert listener.memory.peak_bytes <= MEMORY_LIMIT + MIB


def test_requeued_request_is_not_starved_by_new_connections(listener):
    with contextlib.ExitStack() as stack:

        def send_frame(payload: bytes) -> None:
            client = stack.enter_context(socket.create_connection(listener.address))
            client.sendall(struct.pack(">I", len(payload)) + payload)

        send_frame(b"read before")
        before = listener.next(10)
        for _ in range(4):
            listener.enqueue(before)
            send_frame(b"new")
        served = [listener.next(10) for _ in range(8)]
        assert sorted(arrival.data for arrival in served[:4]) == [b"new", b"new", b"read before", b"read before"]
        for arrival in served:
            arrival.connection.close()


def test_served_request_holds_no_memory(listener):
    with socket.create_connection(listener.address) as client:
        client.sendall(struct.pack(">I", 5) + b"hello")
        arrival = listener.next(10)
        assert (arrival.data, listener.memory.used_bytes) == (b"hello", 9)
        listener.release(arrival)
        arrival.connection.close()
    assert listener.memory.used_bytes == 0


@contextlib.contextmanager
def _serving(listener):
    """Consume the listener's requests in a background thread during the block."""
    done = threading.Event()

    def consume():
        while not done.is_set():
            listener.next(0.05)

    thread = threading.Thread(target=consume)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@pytest.fixture(scope="module")
def cluster():
    with Daemons(max_message_size=MEMORY_LIMIT, max_request_memory=MEMORY_LIMIT) as cluster:
        cluster.wait_for_node()
        yield cluster


@contextlib.contextmanager
def suspended(cluster, process):
    """Suspend an actor for the duration of the block."""
    cluster.evaluate(f'sys.suspend("{process}")')
    try:
        yield
    finally:
        cluster.evaluate(f'sys.resume("{process}")')


def stored_blob_bytes(cluster):
    """Return the total size of the stored job scripts and environments."""
    return sum(path.stat().st_size for path in (cluster.state_dir / "blobs").rglob("*") if path.is_file())


def overfill_mailbox(cluster, process):
    """Send an actor more messages than its mailbox limit, of a kind that it ignores."""
    cluster.evaluate(f'len([system.info("{process}", number) for number in range(13_000)])')


def is_admission_closed(cluster):
    """Return whether new requests are being rejected immediately."""
    return cluster.evaluate("system.env.service.admission.is_stalled")


@contextlib.contextmanager
def saturate_admission(cluster, client):
    """Fill every admission slot with a blocked submission for the duration of the block.

    After the block, the yielded list holds the (job ID, name) of each submission. A periodic report of the node may
    take a slot. The submission that it displaces is told to back off, and is sent again, as sbatch would do.
    """
    outcomes = []
    with ThreadPoolExecutor(MAX_ADMITTED) as pool, suspended(cluster, "flurm_consensus"):
        names = [f"inside-{number}-{time.monotonic_ns()}" for number in range(MAX_ADMITTED)]
        futures = [pool.submit(client.submit, "true", name=name, priority=0) for name in names]
        cluster.wait_until("all are inside", lambda: cluster.metric("flurm_requests_inside") == MAX_ADMITTED)
        cluster.wait_until("nothing moves", lambda: is_admission_closed(cluster))
        yield outcomes
    for future, name in zip(futures, names, strict=True):
        try:
            outcomes.append((future.result(), name))
        except RpcRejectedError as error:
            assert error.code == Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF
            outcomes.append((client.submit("true", name=name, priority=0), name))


@thorough_only
def test_overloaded_controller_requests_backoff_and_loses_no_job(cluster):
    old_client = RpcClient(cluster.address, cluster.signer, Version.V22_05)
    refused_before = cluster.metric("flurm_protocol_refused_total", kind="overloaded")
    with saturate_admission(cluster, cluster.client) as outcomes:
        stored = stored_blob_bytes(cluster)
        codes = []
        for client in (cluster.client, old_client):
            with pytest.raises(RpcRejectedError) as excinfo:
                client.submit(f"true # {client.version}", name="turned-away", timeout_s=5)
            codes.append(excinfo.value.code)
        assert stored_blob_bytes(cluster) == stored, "rejected requests must store no blobs"
        assert codes == [Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF, BUSY]

        start_s = time.monotonic()
        cluster.client.ping()
        jobs = cluster.client.jobs()
        assert time.monotonic() - start_s < 2, "reads do not wait behind writes"
        # The node's periodic reports are refused and counted too.
        assert cluster.metric("flurm_protocol_refused_total", kind="overloaded") >= refused_before + 2
    jobs = cluster.client.jobs()
    assert {job_id: job.name for job_id, job in jobs.items() if job.name.startswith("inside-")} == dict(outcomes)
    assert len(outcomes) == MAX_ADMITTED
    assert "turned-away" not in [job.name for job in jobs.values()]
    cluster.wait_until("all slots are free", lambda: cluster.metric("flurm_requests_inside") == 0)
    assert cluster.client.submit("true", priority=0)


@pytest.mark.parametrize(
    ("msg_type", "record"),
    [
        (MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, BatchComplete(job_id=1)),
        (MessageType.MESSAGE_EPILOG_COMPLETE, EpilogComplete(job_id=1)),
    ],
)
def test_overload_closes_node_reports_without_error_reply(cluster, msg_type, record):
    refused_before = cluster.metric("flurm_protocol_refused_total", kind="overloaded")
    with suspended(cluster, "flurm_job_manager"):
        overfill_mailbox(cluster, "flurm_job_manager")
        with pytest.raises(rpc.NoResponseError):
            cluster.client.request(msg_type, record, timeout_s=5)
        with pytest.raises(RpcRejectedError) as excinfo:
            cluster.client.submit("true", timeout_s=5)
        assert excinfo.value.code == Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF
        assert cluster.metric("flurm_protocol_refused_total", kind="overloaded") == refused_before + 2


def test_epilog_complete_from_newer_slurmd_gets_reply(cluster):
    """Without a reply, slurmd logs an error for every job."""

    def try_send():
        with contextlib.suppress(rpc.NoResponseError):  # another test's backlog may still be draining
            return cluster.client.request(MessageType.MESSAGE_EPILOG_COMPLETE, EpilogComplete(job_id=1))

    assert wait_until(try_send).return_code == 0


def test_huge_requests_use_bounded_memory_while_others_are_served(cluster):
    process = psutil.Process(cluster.controller.pid)
    chunk = bytes(MIB)
    cluster.client.ping()
    before = process.memory_info().rss
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(socket.create_connection(cluster.address, timeout=10)) for _ in range(24)]
        for connection in connections:
            with contextlib.suppress(ConnectionError, TimeoutError):
                connection.sendall(struct.pack(">I", MEMORY_LIMIT))
                for _ in range(6):
                    connection.sendall(chunk)
        job_id = cluster.client.submit("true")
        assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 0
        cluster.wait_until("some are dropped", lambda: cluster.metric("flurm_connections_dropped_total", kind="memory"))
        assert process.memory_info().rss - before < 6 * MEMORY_LIMIT, "the 144 MiB sent must not be buffered"
        assert cluster.metric("flurm_request_memory_peak_bytes") <= MEMORY_LIMIT + READERS * MIB, (
            "each reader may exceed the limit by only one read"
        )
    cluster.wait_until("nothing is held", lambda: cluster.metric("flurm_request_memory_bytes") == 0)


def test_mailbox_overload_appears_in_health_and_metrics(cluster):
    with suspended(cluster, "flurm_tracer"):
        overfill_mailbox(cluster, "flurm_tracer")
        health = cluster.fetch_json("/health")
        assert health["status"] == "healthy"
        # The suspended actor may be moving one message from its inbox to its deferred queue.
        assert health["overloaded"]["flurm_tracer"] >= 12_999
        assert cluster.metric("flurm_process_overloaded", process="flurm_tracer") == 1
        assert cluster.metric("flurm_process_mailbox", process="flurm_tracer") >= 12_999
    cluster.wait_until(
        "it has caught up", lambda: cluster.metric("flurm_process_messages_total", process="flurm_tracer") >= 13_000
    )
    cluster.wait_until("/health reports the condition", lambda: "overloaded" not in cluster.fetch_json("/health"))
    assert cluster.metric("flurm_process_overloads_total", process="flurm_tracer") >= 1
    assert cluster.metric("flurm_process_overloaded", process="flurm_tracer") == 0

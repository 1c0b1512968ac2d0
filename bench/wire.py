"""Measure the CPU time to encode and decode frequent messages, without sockets. Run: python -m bench --wire

The inputs are the largest messages of each type recorded from real Slurm programs. The cost of a listing is given per
record. A "request and reply" row covers all the work of `protocol` in both directions (frame, credential, hash and
body), except the replay check. If the native core is available, these rows are repeated "in Python".

A response with 10,000 job records is measured in three ways:

- cold: each finished record is encoded once, with empty caches. The records are copies of recorded ones, spread over
  100 users and 500 nodes, each with its own ID, name, times and priority. `bench.c_encoder` explains the C baseline.
- cached listing: the controller's work from request to frame, for a listing that it has served before.
- first listing: the same for jobs that were never listed, so records must be built from the jobs and encoded.

Replies to Slurm 22.05 are signed, so both listings include a hash of the whole body for that version.
"""

import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
from immutables import Map

from bench import c_encoder, sched_pass
from bench.load import BenchError
from bench.report import FLURM_LABEL, Budget, ReportRow, at_most, format_rows
from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.bridge.info.response_cache import ResponseCache
from flurm.bridge.info.stats import Counters
from flurm.bridge.sackds import SackdTable
from flurm.config.records import Config
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.published import Published
from flurm.controller.read_replica.client import ReplicaClient
from flurm.controller.rpc.dispatch import RpcService
from flurm.controller.rpc.exchange import RpcRequest
from flurm.core.records.cluster import Cluster
from protocol import native, versions
from protocol.auth import Authenticator, Identity, Signer, credential_id
from protocol.codec import decode_body, encode_body
from protocol.constants import NO_VAL, MessageType
from protocol.encode_cache import clear_encode_caches
from protocol.exchange import make_reply, make_request
from protocol.frame import Frame, decode_frame
from protocol.messages import JobInfo, JobInfoRequest, JobInfoResponse, ReturnCode, SubmitResponse
from protocol.versions import Version
from tests.support.protocol.native_parity import without_native
from tests.support.protocol.wire_data import KEY, recorded_frames

BASELINE_LABEL = "libslurmfull"
VERSIONS = (Version.V22_05, Version.V26_05)
JOBS = 10_000
WITHIN_4X = Budget("< 4x", lambda ours, real: real is not None and ours < 4 * real)

_HOT_MESSAGES = {
    "submit request": MessageType.REQUEST_SUBMIT_BATCH_JOB,
    "job record": MessageType.RESPONSE_JOB_INFO,
    "node record": MessageType.RESPONSE_NODE_INFO,
    "registration": MessageType.MESSAGE_NODE_REGISTRATION_STATUS,
}
_BUDGETS = {"submit request, decode": at_most(60, "us")}


def measure(progress: Callable[[str], None], *, repeats: int = 15, jobs: int = JOBS) -> list[ReportRow]:
    """Time the encoding and decoding of frequent Slurm messages, and return the report rows.

    The comparison with Slurm's C library is omitted if that is unavailable.
    """
    rows: list[ReportRow] = []
    for version in VERSIONS:
        progress(f"messages of {versions.name(version)}")
        for name, count, operation in _message_cases(version):
            rows += _measure_native_and_python(
                f"{versions.name(version)} {name}", count, operation, repeats, _BUDGETS.get(name)
            )
    for version in VERSIONS:
        progress(f"{jobs:,} job records in {versions.name(version)}")
        rows += _measure_listings(version, jobs, max(3, repeats // 3), progress)
    return rows


def format_table(rows: list[ReportRow]) -> str:
    """Format the message encoding and decoding times as a text table with explanatory notes."""
    notes = (
        "Figures are median CPU times. The libslurmfull column encodes the same values with Slurm's field encoders.",
        "It is a lower bound for slurmctld, which also has to look the values up.",
        f"native core {native.native_status()}",
    )
    return "\n".join((*notes, "", *format_rows(rows, BASELINE_LABEL, FLURM_LABEL)))


def _measure_native_and_python(
    label: str, count: int, operation: Callable[[], object], repeats: int, budget: Budget | None
) -> Iterator[ReportRow]:
    """Yield a report row with the CPU time per record of `operation`, which handles `count` records.

    If FLURM's compiled extension is loaded, yield another row for pure Python.
    """

    def time_per_record_us() -> float:
        """Warm up the codec operation, then return its median CPU microseconds per record."""
        operation()
        return cpu_ms(operation, repeats, times=max(1, 200 // count)) * 1000 / count

    yield ReportRow(label, "us", None, time_per_record_us(), budget)
    if native.core is not None:
        with without_native():
            row = ReportRow(f"{label}, in Python", "us", None, time_per_record_us(), budget)
        yield row


def _message_cases(version: Version) -> Iterator[tuple[str, int, Callable[[], object]]]:
    """Yield (label, record count, operation) for each message benchmark."""
    frames = [decode_frame(data) for data in recorded_frames(versions.name(version))]
    for label, msg_type in _HOT_MESSAGES.items():
        frame = max((f for f in frames if f.msg_type == msg_type), key=lambda f: len(f.body))
        record = decode_body(msg_type, frame.body, version)
        count = getattr(record, "record_count", 1)
        yield f"{label}, decode", count, partial(decode_body, msg_type, frame.body, version)
        yield f"{label}, encode", count, partial(encode_body, msg_type, record, version)
        if msg_type == MessageType.REQUEST_SUBMIT_BATCH_JOB:
            response = SubmitResponse(job_id=1)
            yield (
                "submit request and reply",
                1,
                _make_round_trip(msg_type, record, MessageType.RESPONSE_SUBMIT_BATCH_JOB, response, version),
            )
    yield (
        "ping request and reply",
        1,
        _make_round_trip(MessageType.REQUEST_PING, None, MessageType.RESPONSE_SLURM_RC, ReturnCode(), version),
    )


def _make_round_trip(msg_type: int, record: Any, reply_type: int, reply: Any, version: Version) -> Callable[[], object]:
    """Return a function that does the server's protocol work for one request and its reply."""
    signer = Signer(KEY, 0, 0)
    authenticator, data = Authenticator(signer), make_request(msg_type, record, version, signer, 0)[4:]

    def serve() -> bytes:
        """Decode and authenticate the request, and return the encoded reply."""
        frame = decode_frame(data, is_request=True)
        sender = authenticator.identify(frame, 0)
        credential_id(frame)
        decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
        return make_reply(frame, reply_type, reply, signer=signer, peer_uid=sender.uid)

    return serve


def _measure_listings(
    version: Version, jobs: int, repeats: int, progress: Callable[[str], None]
) -> Iterator[ReportRow]:
    """Yield the rows for cold encoding, a cached listing and a first listing of `jobs` records."""
    name = versions.name(version)
    records = recorded_jobs(version, jobs)
    packed = encode_body(MessageType.RESPONSE_JOB_INFO, JobInfoResponse(record_count=jobs, jobs=records), version)
    cold_ms = statistics.median(_time_cold_encode_ms(packed, version) for _ in range(repeats))
    c_ms: float | None = None
    if c_encoder.is_available():
        try:
            with tempfile.TemporaryDirectory() as directory:
                c_ms = statistics.median(
                    c_encoder.measure_pack_ms(
                        records, version, packed[_JOB_INFO_HEADER_BYTES:], repeats, Path(directory)
                    )
                )
        except BenchError as error:
            progress(str(error))
    yield ReportRow(f"{name} {jobs:,} job records, cold", "ms", c_ms, cold_ms, WITHIN_4X)
    cluster = sched_pass.build_cluster(busy=False)
    cluster = cluster.with_(jobs=Map(islice(cluster.jobs.items(), jobs)))
    controllers = [ListingHarness(cluster, version) for _ in range(repeats)]
    first_ms = statistics.median(cpu_ms(controller.list_jobs, 1) for controller in controllers)
    yield ReportRow(
        f"{name} {len(cluster.jobs):,} job records, cached listing",
        "ms",
        None,
        cpu_ms(controllers[0].list_jobs, repeats),
        CACHED_LISTING_BUDGET,
    )
    yield ReportRow(f"{name} {len(cluster.jobs):,} job records, first listing", "ms", None, first_ms)


def _time_cold_encode_ms(packed: bytes, version: int) -> float:
    """Return the CPU milliseconds to encode a job listing with empty caches.

    The records are decoded afresh, so that not even their string hashes are cached.
    """
    response = decode_body(MessageType.RESPONSE_JOB_INFO, packed, version)
    clear_encode_caches()
    return cpu_ms(lambda: encode_body(MessageType.RESPONSE_JOB_INFO, response, version), 1)


_JOB_INFO_HEADER_BYTES = 4 + 8 + 8
"""Bytes before the first record of a RESPONSE_JOB_INFO."""

CACHED_LISTING_BUDGET = at_most(10, "ms")


def recorded_jobs(version: Version, count: int) -> list[JobInfo]:
    """Return `count` copies of job records recorded from slurmctld, varied as in a real queue."""
    frames = [decode_frame(data) for data in recorded_frames(versions.name(version))]
    listing = max((f for f in frames if f.msg_type == MessageType.RESPONSE_JOB_INFO), key=lambda f: len(f.body))
    response = decode_body(listing.msg_type, listing.body, version)
    assert isinstance(response, JobInfoResponse)
    return [_vary_job(response.jobs[index % len(response.jobs)], index) for index in range(count)]


_PER_JOB_FIELDS = (
    *("submit_time", "eligible_time", "accrue_time", "start_time", "end_time", "last_sched_eval"),
    *("priority", "alloc_sid"),
)
_USERS, _NODES = 100, 500


def _vary_job(job: JobInfo, index: int) -> JobInfo:
    """Return a copy of a job record with ID `index` + 1 and its own user, node, times and priority."""
    user, node = f"user{index % _USERS}", f"r{index % _NODES}n"
    changes: dict[str, Any] = {
        name: text.replace(f"/home/{job.mail_user}", f"/home/{user}")
        for name in ("work_dir", "command", "std_out", "std_err", "submit_line")
        if (text := getattr(job, name))
    }
    changes |= {name: value + index for name in _PER_JOB_FIELDS if 0 < (value := getattr(job, name)) < NO_VAL - JOBS}
    changes |= {name: text.replace("n", node, 1) for name in ("nodes", "batch_host") if (text := getattr(job, name))}
    changes |= {name: user for name in ("user_name", "mail_user") if getattr(job, name) is not None}
    changes |= dict.fromkeys(("user_id", "group_id", "assoc_id"), 1000 + index % _USERS)
    step_id = msgspec.structs.replace(job.step_id, job_id=index + 1, sluid=job.step_id.sluid and index + 1)
    return msgspec.structs.replace(job, job_id=index + 1, name=f"job-{index + 1}", step_id=step_id, **changes)


class ListingHarness:
    """The parts of a controller that turn a job listing request into a response frame."""

    def __init__(self, cluster: Cluster, version: Version) -> None:
        """Build an RPC service over `cluster` and root's REQUEST_JOB_INFO, without sockets or storage."""
        published = Published()
        published.cluster, published.response_cache = cluster, ResponseCache()
        stub: Any = _StubStore()
        env = BaseEnvironment(
            config=Config(),
            store=stub,
            authority=Authenticator(Signer(KEY, 0, 0)),
            published=published,
            control=stub,
            counters=Counters(),
            sackds=SackdTable(),
            started_s=0,
            node_uids={},
            gpu_samples=GpuSampleTable(),
            read_replica=ReplicaClient(stub),
        )
        self._service = RpcService(env)
        frame = Frame(MessageType.REQUEST_JOB_INFO, version)
        self._exchange = RpcRequest(frame, Identity(0, 0), JobInfoRequest(), ("127.0.0.1", 0))

    def list_jobs(self) -> None:
        """Serve one REQUEST_JOB_INFO for all jobs, up to building the response frame."""
        try:
            next(self._service.handle_request(self._exchange, None))  # type: ignore[arg-type]
        except StopIteration as stop:
            assert len(stop.value[1]) > _JOB_INFO_HEADER_BYTES


class _StubStore:
    """A placeholder for the controller's storage, which job listings do not use."""

    class blobs:
        """A placeholder for the blob store."""

        get = find_new = None


def cpu_ms(operation: Callable[[], object], repeats: int, times: int = 1) -> float:
    """Return the CPU ms per call, as the median of `repeats` measurements of `times` calls each."""
    times_s = []
    for _ in range(repeats):
        start_s = time.process_time()
        for _ in range(times):
            operation()
        times_s.append((time.process_time() - start_s) / times)
    return statistics.median(times_s) * 1e3

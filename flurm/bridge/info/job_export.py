"""A job listing as the state's own records, from which another process builds the `JobInfo` records.

Serializing jobs is twenty times cheaper than encoding them for Slurm, and needs no cache. An export takes the place of
a RESPONSE_JOB_INFO body between the controller and its REST worker. It holds more than the caller may see, so it is
never sent to a client.

It consists of a marker, a `_Header` and any number of `_Batch`es, each preceded by its length.
"""

from collections.abc import Iterator

import msgspec
from immutables import Map

from flurm.bridge.context import Context, LocalNameResolver
from flurm.bridge.info.job_templates import JobEncoder
from flurm.core import snapshot
from flurm.core.records import encoding
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.util.throttle import backing_off
from protocol.chunked_body import Body, make_body
from protocol.codec import unpack
from protocol.messages import JobInfo, JobInfoResponse

MIN_JOBS = 500
"""A shorter listing is not worth serializing the nodes and accounts."""
BATCH_SIZE = 256
_MARKER = b"\xff\xff\xff\xff"
"""Stands where an ordinary body has its job count."""
_LENGTH_BYTES = 4
_CLUSTER_FIELDS = (
    "accounting",
    "copied_registry",
    "federation",
    "machine_version",
    "node_order",
    "nodes",
    "own_registry",
    "partitions",
    "scheduling",
    "settings",
)
"""The inputs that `JobEncoder` needs besides the jobs."""


class _Header(msgspec.Struct):
    """The parameters of a listing, and a snapshot of the cluster with only `_CLUSTER_FIELDS`."""

    show_flags: int
    now_s: int
    backfill_s: int
    cluster: bytes


class _Batch(msgspec.Struct):
    """Consecutive jobs of a listing, all components of the heterogeneous ones, and their part of `Cluster.active`."""

    jobs: list[Job]
    components: list[Job]
    active: dict[int, int]


def export_jobs(context: Context, jobs: list[Job], show_flags: int) -> Body:
    """Serialize the listing of exactly these jobs, in order."""
    cluster, encode = context.cluster, encoding.make_encoder().encode
    state = snapshot.dump(Cluster(**{name: getattr(cluster, name) for name in _CLUSTER_FIELDS}))
    sections = [encode(_Header(show_flags, context.now_s, context.counters.backfill.last_s, state))]
    active = dict(cluster.active.items())
    for start in backing_off(range(0, len(jobs), BATCH_SIZE)):
        batch = jobs[start : start + BATCH_SIZE]
        component_ids = {job_id for job in batch if job.het_components for job_id in job.het_components}
        components = [cluster.jobs[job_id] for job_id in component_ids if job_id in cluster.jobs]
        deadlines = {job.id: active[job.id] for job in batch + components if job.id in active}
        sections.append(encode(_Batch(batch, components, deadlines)))
    sizes = [_LENGTH_BYTES + len(section) for section in sections]
    return make_body(_MARKER, [(len(section).to_bytes(_LENGTH_BYTES), section) for section in sections], sizes)


def is_export(body: bytes) -> bool:
    """Return whether a RESPONSE_JOB_INFO body is an export."""
    return body.startswith(_MARKER)


def read_export(body: bytes, version: int) -> JobInfoResponse:
    """Return what a client of this protocol version would have decoded, with `jobs` as an iterator."""
    sections = _split_sections(body)
    header: _Header = encoding.make_decoder(_Header).decode(next(sections))
    response = JobInfoResponse(last_update=header.now_s, last_backfill=header.backfill_s)
    return msgspec.structs.replace(response, jobs=_iter_job_infos(header, sections, version))


def _iter_job_infos(header: _Header, sections: Iterator[memoryview], version: int) -> Iterator[JobInfo]:
    """Yield each job's record. It passes through the wire format, which drops what that version lacks."""
    state, encoder, names = snapshot.load(header.cluster), JobEncoder(version, header.show_flags), LocalNameResolver()
    decoder: msgspec.msgpack.Decoder[_Batch] = encoding.make_decoder(_Batch)
    for batch in map(decoder.decode, sections):
        jobs = Map({job.id: job for job in batch.components + batch.jobs})
        for record in encoder.encode(state.with_(jobs=jobs, active=Map(batch.active)), names.user, batch.jobs):
            yield unpack(JobInfo, record, version)


def _split_sections(body: bytes) -> Iterator[memoryview]:
    """Yield the sections of an export."""
    remaining = memoryview(body)[len(_MARKER) :]
    while remaining:
        end = _LENGTH_BYTES + int.from_bytes(remaining[:_LENGTH_BYTES])
        yield remaining[_LENGTH_BYTES:end]
        remaining = remaining[end:]

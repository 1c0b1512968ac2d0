"""The handler for the requests of `flurm clean` (`protocol.directory_cleanup`).

Only directories that the spool records for the user in the request's address are touched, and only as that user. Just
before a deletion, the leader must confirm that the job has finished: it may be waiting for a retry, or be running on
another node in the same directory.
"""

import json
import os
import time
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice, takewhile
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from flurm.node import job_directory
from flurm.node.copies.service import serve_cleanup
from flurm.node.daemon import job_user
from flurm.node.daemon import messages as m
from flurm.node.daemon.allocation_check import JobPhase, list_job_phases, query_job_phase
from flurm.node.daemon.authorization import recorded_owner
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.job_directories import note_phase
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.slurm.local_accounts import describe_local_user
from protocol.auth.identity import Identity
from protocol.constants import MessageType
from protocol.directory_cleanup import MAX_DIRECTORIES, CacheVariable, Directory, Reply, Request, UvCache
from protocol.errno import Errno
from protocol.extensions import CleanDirectories
from protocol.job_directory import job_of_directory
from protocol.messages.launch import ForwardData

QUERY_TIME_S, FILE_TIME_S = 2.0, 10.0
"""How long one request may ask the leader about jobs, and how long it may then work on files."""
CACHE_TIME_S = 5.0

Record = dict[str, Any]


class CleanupError(Exception):
    """A request cannot be served now."""


def directories_owner(request: CleanDirectories, system: NodeSystem) -> int:
    """Return this host's uid of the user whose directories a request is about."""
    return job_user.local_uid(request.uid, name, system.env.authority) if (name := request.data.user) else request.uid


def serve(request: CleanDirectories, exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """List or delete a user's job directories in the background."""

    def clean() -> Response:
        reply = serve_cleanup(request.data, exchange.identity, system) if request.data.for_copies else clean_own()
        data = msgspec.json.encode(reply)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(data), data))

    def clean_own() -> Reply:
        cleaner = Cleaner(
            spool_dir=Path(system.env.settings.spool_dir),
            uid=directories_owner(request, system),
            active_ids={key.job_id for key in system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)},
            query_phase=partial(query_job_phase, system=system),
            list_phases=partial(list_job_phases, system=system),
            run_as_user=lambda operation, block: request_file_op(operation, system, block),
            caller=exchange.identity,
        )
        return cleaner.answer(request.data)

    return DeferredResponse(clean, lambda: rc_response(Errno.ESLURMD_TOO_MANY_RPCS))


class Cleaner(NamedTuple):
    """One user's job directories on this node."""

    spool_dir: Path
    uid: int
    active_ids: Container[int]
    """The jobs that have steps here. Those of a cancelled job may still be saving their results."""
    query_phase: Callable[[int], JobPhase | None]
    list_phases: Callable[[Collection[int]], dict[int, JobPhase]]
    run_as_user: Callable[[dict[str, object], bytes], tuple[int, bytes]]
    caller: Identity

    def answer(self, request: Request) -> Reply:
        """Do as much of a request as the time allows."""
        try:
            return self._delete(request.delete) if request.delete else self._list(request)
        except CleanupError as error:
            return Reply(error=str(error))
        except OSError as error:
            return Reply(error=f"cannot use the spool directory: {error.strerror}")

    def _list(self, request: Request) -> Reply:
        names = (name for name in job_directory.list_records(self.spool_dir) if name > request.after)
        job_ids = set(map(str, request.job_ids))
        wanted = (record for record in self._load(names) if not job_ids or job_ids & _job_ids(record))
        records = list(islice(wanted, MAX_DIRECTORIES + 1))
        phases = self.list_phases({record["job_id"] for record in records if not record.get("is_purged")})
        page = list(self._refresh(records[:MAX_DIRECTORIES], phases, trusts_purge=True))
        directories = self._run("measure", page)
        if len(directories) < len(records) or request.uv_variables is UNSET:
            return Reply(directories, is_last=len(directories) == len(records))
        return Reply(directories, uv_cache=self._measure_uv_cache(request.uv_variables))

    def _measure_uv_cache(self, variables: Mapping[CacheVariable, str]) -> UvCache | UnsetType:
        """Ask uv as the user, who may have no directories left, or no account here."""
        from uv import find_uv_bin  # Most node daemons never need it.

        if (user := describe_local_user(self.uid)) is None or not user["home"]:
            return UNSET
        request = {"do": "measure_uv_cache", "uv": find_uv_bin(), "variables": variables, "time_limit_s": CACHE_TIME_S}
        error_number, data = self.run_as_user(user | request, b"")
        return UvCache() if error_number else msgspec.json.decode(data, type=UvCache)

    def _delete(self, names: list[str]) -> Reply:
        """Reply with the outcome for each name that is settled. One without a record is gone already."""
        known = set(job_directory.list_records(self.spool_dir))
        records = list(self._load(name for name in dict.fromkeys(names) if name in known))
        phases = self.list_phases({record["job_id"] for record in records})
        page = list(self._refresh(records, phases, trusts_purge=False))
        finished = [record for record in page if record["ended_s"] is not None]
        outcomes = self._run("remove_all", finished)
        for record, outcome in zip(finished, outcomes, strict=False):
            if not outcome.error:
                job_directory.forget(self.spool_dir, record)
        outcomes += [
            _describe(record, error="the job has not finished") for record in page if record["ended_s"] is None
        ]
        found = set(map(_name, records))
        return Reply([*outcomes, *(Directory(name, 0) for name in names if name not in found)])

    def _load(self, names: Iterable[str]) -> Iterator[Record]:
        records = (job_directory.load_record(self.spool_dir, name) for name in names)
        return (record for record in records if record and recorded_owner(record, self.caller) == self.uid)

    def _refresh(self, records: list[Record], known: dict[int, JobPhase], *, trusts_purge: bool) -> Iterator[Record]:
        """Yield the first records with their jobs' states, asking for those not `known`. Raises CleanupError."""
        deadline_s = time.monotonic() + QUERY_TIME_S
        for record in records:
            if record["job_id"] in self.active_ids:
                yield record | {"ended_s": None}
            elif trusts_purge and record.get("is_purged"):
                yield record
            elif phase := known.get(record["job_id"]) or self.query_phase(record["job_id"]):
                yield note_phase(self.spool_dir, record, phase, time.time())
            else:
                raise CleanupError("no controller tells it which jobs have finished")
            if time.monotonic() > deadline_s:
                return

    def _run(self, operation: str, records: list[Record]) -> list[Directory]:
        """Work on the first directories as their owner, with the groups that their jobs had. Raises CleanupError."""
        if not records:
            return []
        owner = _owner(records[0])
        paths = [record["path"] for record in takewhile(lambda record: _owner(record) == owner, records)]
        request = owner | {"do": operation, "time_limit_s": FILE_TIME_S}
        error_number, data = self.run_as_user(request, json.dumps(paths).encode())
        if error_number:
            raise CleanupError(f"cannot reach the files: {os.strerror(error_number)}")
        return [_describe(record, **result) for record, result in zip(records, json.loads(data), strict=False)]


def _owner(record: Record) -> Record:
    return {key: record[key] for key in ("uid", "gid", "gids")}


def _name(record: Record) -> str:
    return Path(record["path"]).name


def _job_ids(record: Record) -> set[str]:
    """Return the ID of a directory's job, and that of its array."""
    return {str(record["job_id"]), job_of_directory(_name(record)).partition("_")[0]}


def _describe(record: Record, **result: Any) -> Directory:
    return Directory(_name(record), record["job_id"], record["ended_s"], **result)

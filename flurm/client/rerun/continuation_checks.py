"""Refuses a continuation that could not start, or that would miss its job's saves and silently begin afresh.

The first kind lacks a directory or an input, and nothing overrides that. The second kind is judged by `lost_saves` from
a bounded part of the job's files, and --force overrides it.
"""

import posixpath
from collections.abc import Iterator, Sequence
from functools import cache, partial
from itertools import islice
from pathlib import PurePath, PurePosixPath

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory
from flurm.client.cp.node_files import NoDirectoryError
from flurm.client.cp.originals import OriginalsReader
from flurm.client.cp.places import Located
from flurm.client.cp.transfer import explaining_errors
from flurm.client.errors import CommandError
from flurm.client.extensions import ask
from flurm.client.output.paths import job_streams, stream_path
from flurm.client.rerun.directories import Directories
from flurm.client.rerun.lost_saves import MAX_STATE_FILE_BYTES, JobIds, NamedSave, WrittenFiles
from flurm.client.rerun.resubmission import Log
from flurm.client.source_jobs import find_source, list_sources
from flurm.client.sync.download import Download
from flurm.client.sync.expiry import directory_of
from flurm.slurm.provenance import CONTINUES, Provenance
from flurm.trees import snapshots
from flurm.trees.calls import CopyError
from flurm.trees.listing import DIRECTORY, FILE, Entry, is_within
from flurm.trees.messages import Find
from flurm.trees.source import read_file
from flurm.unpacking.originals import Original, Originals
from flurm.util.terminal_text import sanitize_text
from flurm.util.threads import create_thread_pool
from protocol.code_snapshots import CHUNK_BYTES, requested_snapshot
from protocol.data_sets import ListData
from protocol.job_directory import MANIFEST_NAME, MARKER_NAME, OWN_NAMES, RESTORING, UNPACKING
from protocol.job_inputs import (
    FIRST_JOB_VARIABLE,
    DataRef,
    JobPath,
    describe_lost_version,
    pin_version,
    pinned_versions,
)
from protocol.job_options import requested_options
from protocol.messages import JobDescription, JobInfo

MAX_EXAMINED_TASKS, MAX_CONCURRENT_READS = 4, 16
MAX_DEPTH, MAX_ENTRIES, MAX_SEPARATE_LISTINGS = 8, 3000, 32
"""The bounds of one listing, and how many directories get one of their own if the job's directory has more."""
MAX_CODE_BYTES = 8 << 20
_CODE_SUFFIXES = {
    "",
    ".bash",
    ".gin",
    ".ipynb",
    ".jl",
    ".py",
    ".r",
    ".sbatch",
    ".sh",
    ".slurm",
    ".toml",
    ".yaml",
    ".yml",
}
_IGNORED_NAMES = {*OWN_NAMES, ".cache", ".git", ".venv", "__pycache__", "node_modules", "site-packages", "venv"}
_FORCE = "--force continues nevertheless"


class ContinuationChecks:
    """The checks of one new job. Methods raise CommandError or RpcError."""

    def __init__(self, request: JobDescription, controller: ControllerClient, log: Log, *, is_forced: bool) -> None:
        """Prepare to check a description that is complete, so that the controllers have its snapshot."""
        self._request, self._controller, self._log, self._is_forced = request, controller, log, is_forced
        self._options = requested_options(request.script, request.spank_job_env)
        self._read_code = cache(partial(_read_code, request, controller))

    def check(self, name: str, started: Sequence[JobInfo]) -> None:
        """Refuse the new job unless it can resume from this job, or from these tasks of an array."""
        self._check_data()
        with create_thread_pool("checks a job's files", MAX_EXAMINED_TASKS) as pool:
            notices = list(pool.map(self._check_job, self._choose_examined(name, started)))
        for notice in filter(None, notices):
            self._log(notice)

    def _check_data(self) -> None:
        earlier = pinned_versions(self._request.spank_job_env)
        pinned = (pin_version(ref, earlier) for ref in self._options.data)
        if not (kept := [ref for ref in pinned if ref._replace(target="") in earlier]):
            return
        versions = ask(self._controller.request, ListData()).versions
        present = {DataRef(version.owner, version.name, version.number): version.id for version in versions}
        for placed in kept:
            ref = placed._replace(target="")
            if ref not in present or earlier[ref] not in ("", present[ref]):
                raise CommandError(describe_lost_version(placed))

    def _choose_examined(self, name: str, started: Sequence[JobInfo]) -> Sequence[JobInfo]:
        """Return a sample of tasks. They run one program, but `flurm clean` may have deleted any of them."""
        if len(started) <= MAX_EXAMINED_TASKS:
            return started
        present = {item.directory.name for item in Directories(name, started, self._controller).found}
        by_doubt = sorted(started, key=lambda job: posixpath.basename(directory_of(job) or "") in present)
        return by_doubt[:MAX_EXAMINED_TASKS]

    def _check_job(self, job: JobInfo) -> str:
        """Check one job or task, and return a notice about what could not be checked, or ""."""
        name, directory = jobs.format_job_id(job), JobDirectory(job, self._controller, None)
        try:
            located = directory.find(directory.root, lambda notice: None)
        except CommandError as error:
            if _is_reachable(directory):
                raise CommandError(f"{error}, so there is nothing to continue; {_advise_rerun(job)}") from None
            if not self._is_forced:
                advice = "try again when it is back, or use --force for a job that waits ten minutes for it"
                raise CommandError(f"{error}, and no copy can be reached; {advice}") from None
            return ""
        with explaining_errors():
            if (originals := OriginalsReader().read(located.source)) is None:
                return _explain_missing_marker(job, located)
            self._check_sources(name, directory, located)
            if self._is_forced:
                return ""
            entries, cut_short = _list_entries(directory, located)
            written = self._find_written(job, directory.root, entries, originals)
            self._check_names(job, written)
            _check_index_files(name, written, located, posixpath.basename(directory.root))
        return cut_short and f"job {name} has too many files in {sanitize_text(cut_short)} to check all their names"

    def _check_sources(self, name: str, directory: JobDirectory, located: Located) -> None:
        """Check each --from that the job's directory lacks. The new job takes the others from there."""
        for source in self._options.from_jobs:
            if located.source.find(directory.select(source.place)).identity:
                continue
            try:
                sources = list_sources(source._replace(needs_success=not self._options.now), self._controller)
                for each in sources[:MAX_EXAMINED_TASKS]:
                    self._check_source(each)
            except CommandError as error:
                raise CommandError(
                    f"{error}. The new job needs that input, because job {name} has no {source.place}; "
                    f"`flurm cp PATH {name}:{source.place}` puts one there"
                ) from None

    def _check_source(self, source: JobPath) -> None:
        if not jobs.is_finished(job := find_source(source, self._controller)):
            return
        directory = JobDirectory(job, self._controller, None)
        try:
            directory.find(source.path, lambda notice: None)
        except CommandError as error:
            if _is_reachable(directory):  # Otherwise the new job waits for it, like any job with --from.
                raise CommandError(f"--from {source}: {error}") from None

    def _find_written(self, job: JobInfo, root: str, entries: Sequence[Entry], originals: Originals) -> WrittenFiles:
        def relate(path: str | PurePath) -> str:
            return posixpath.relpath(posixpath.join(job.work_dir or root, path), root)

        inputs = [relate(ref.place) for ref in self._options.data]
        inputs += [relate(source.place) for source in self._options.from_jobs]
        outputs = [relate(stream_path(job, stream)) for stream in job_streams(job)]
        return WrittenFiles(_select_written(entries, originals, inputs), outputs)

    def _check_names(self, job: JobInfo, written: WrittenFiles) -> None:
        continues = self._options.continues
        first_job_id = continues.first_job_id if continues else job.array_job_id or job.job_id
        ids = JobIds(job.job_id, job.array_job_id, first_job_id)
        command = " ".join(filter(None, [self._request.script, *self._request.argv]))
        if save := written.find_save_named_after_id(ids, command, self._read_code):
            raise CommandError(_describe_named_save(jobs.format_job_id(job), save))


def _is_reachable(directory: JobDirectory) -> bool:
    """Return whether all nodes of a job answer, so that what they lack is gone."""
    for place in directory.places:
        try:
            place.call(Find("", MARKER_NAME))
        except NoDirectoryError:
            continue
        except CommandError, CopyError:
            return False
    return True


def _describe_named_save(name: str, save: NamedSave) -> str:
    made = f"job {name} made {sanitize_text(save.path)}, which a job with another ID would not find"
    if save.variable:
        return (
            f"the program uses {save.variable}, and {made}. Use ${FIRST_JOB_VARIABLE} instead, which `flurm continue` "
            f"keeps, and give the changed command after --, or the changed code with --sync. {_FORCE}"
        )
    return (
        f"Lightning names its directory after SLURM_JOB_ID, and {made}. Give the path of a checkpoint in it in a "
        f"command after --. With a fixed `dirpath`, ModelCheckpoint avoids this in later jobs. {_FORCE}"
    )


def _advise_rerun(job: JobInfo) -> str:
    if (link := Provenance.parse(job.submit_line).link) and link.kind == CONTINUES:
        task = f"_{job.array_task_id}" if job.array_job_id else ""
        return f"`flurm continue {link.job_id}{task}` starts from the job before it"
    return f"`flurm rerun {jobs.format_job_id(job)}` starts it afresh"


def _explain_missing_marker(job: JobInfo, located: Located) -> str:
    """Refuse a directory without a record of its snapshot, or return a notice if an earlier run's may do instead."""
    name = jobs.format_job_id(job)
    if read_file(located.source, MARKER_NAME, len(RESTORING))[1] not in (UNPACKING, RESTORING):
        raise CommandError(
            f"job {name} has removed or changed {MARKER_NAME} or {MANIFEST_NAME}, which tell its files from its code; "
            f"submit a new job that takes the files it needs, with `--from {name}:PATH --now`"
        )
    if not job.restart_cnt:
        raise CommandError(f"job {name} ended before its directory was filled; {_advise_rerun(job)}")
    return f"the last run of job {name} ended before it had its files, so they cannot be checked"


def _list_entries(directory: JobDirectory, located: Located) -> tuple[list[Entry], str]:
    """Return the entries of a job's directory, and a directory that has too many for that, or ""."""

    def list_below(path: str, depth: int) -> list[Entry]:
        selection = directory.select(posixpath.join(directory.root, path))
        entries = islice(located.source.list_entries(selection, depth), MAX_ENTRIES)
        return [entry if path else entry._replace(path=entry.path.partition("/")[2]) for entry in entries]

    if len(entries := list_below("", MAX_DEPTH)) < MAX_ENTRIES:
        return entries, ""
    # A data set or a large repository must not hide the directories that follow it.
    entries = list_below("", 1)
    names = [entry.path for entry in entries if entry.kind == DIRECTORY and entry.path not in {"", *_IGNORED_NAMES}]
    is_top_whole = len(entries) < MAX_ENTRIES and len(names) <= MAX_SEPARATE_LISTINGS
    with create_thread_pool("lists a job's files", MAX_CONCURRENT_READS) as pool:
        listings = list(pool.map(partial(list_below, depth=MAX_DEPTH - 1), names[:MAX_SEPARATE_LISTINGS]))
    cut_short = next((listing[0].path for listing in listings if len(listing) == MAX_ENTRIES), "")
    return [*entries, *(entry for listing in listings for entry in listing)], cut_short if is_top_whole else "."


def _select_written(entries: Sequence[Entry], originals: Originals, inputs: Sequence[str]) -> Iterator[Entry]:
    """Yield the entries that are neither as in the snapshot, nor part of an input or a cache."""
    received = {str(parent) for path in (*originals, *inputs) for parent in PurePosixPath(path).parents}
    for entry in entries:
        is_ignored = not entry.path or not _IGNORED_NAMES.isdisjoint(entry.path.split("/"))
        if is_ignored or any(is_within(entry.path, path) for path in inputs):
            continue
        if entry.kind == DIRECTORY and entry.path in received:
            continue
        if entry.path not in originals or _has_changed(entry, originals[entry.path]):
            yield entry


def _has_changed(entry: Entry, original: Original) -> bool:
    is_touched = original.mtime_ns not in (None, entry.mtime_ns)
    return entry.has_content and (is_touched or entry.size != original.version.size)


def _check_index_files(name: str, written: WrittenFiles, located: Located, directory_name: str) -> None:
    def find_save(path: str) -> str | None:
        return written.find_save_in_index(
            path, read_file(located.source, path, MAX_STATE_FILE_BYTES)[1], directory_name
        )

    paths = written.list_index_files()
    with create_thread_pool("reads a job's files", MAX_CONCURRENT_READS) as pool:
        for path, save in zip(paths, pool.map(find_save, paths), strict=True):
            if save:
                raise CommandError(
                    f"{sanitize_text(path)} of job {name} names {sanitize_text(save)} by its absolute path. The new "
                    "job has another directory, so it would miss that save or change the old job's files. Make the "
                    "path in that file relative (`flurm cp` copies it both ways), and give the program relative paths. "
                    f"{_FORCE}"
                )


def _read_code(request: JobDescription, controller: ControllerClient) -> str:
    """Return the text of the code that a job will run. Of a large snapshot, that is the files nearest to its top."""
    if (snapshot := requested_snapshot(request.spank_job_env)) is None:
        return ""
    download, chosen, room = Download(controller.gateway, snapshot[0]), list[Entry](), MAX_CODE_BYTES
    for entry in sorted(snapshots.list_entries(download.manifest()[1]), key=lambda entry: entry.path.count("/")):
        is_code = entry.kind == FILE and PurePosixPath(entry.path).suffix.lower() in _CODE_SUFFIXES
        if is_code and 0 < entry.size <= min(room, CHUNK_BYTES):
            chosen.append(entry)
            room -= entry.size
    return b"\n".join(download.chunks(chosen)).decode(errors="replace")

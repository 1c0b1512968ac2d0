"""Delivers job completion records (JobCompType) from the leader to a file, script or server.

One background thread sends them in order and retries failures. The queue is only in memory, so unlike the accounting
history it can lose records.
"""

from __future__ import annotations

import base64
import http.client
import json
import threading
import time
import urllib.request
from collections import deque
from collections.abc import Callable
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import unquote, urlsplit

import structlog

from flurm.accounting import jobcomp
from flurm.accounting.jobcomp import JobCompFields
from flurm.config import Config
from flurm.controller.failure_tracker import FailureTracker
from flurm.core.records.cluster import Cluster
from flurm.slurm.site_programs import run_site_program
from flurm.util.supervised_threads import ServiceThread

__all__ = ["JobCompWriter"]

MAX_QUEUED = 100_000
RETRY_DELAY_S, TIMEOUT_S = 2.0, 60.0

log = structlog.get_logger(__name__)


def _append_to_file(location: str, fields: JobCompFields) -> None:
    """Append a job's jobcomp/filetxt line to the file `location`, or to Slurm's default log."""
    with Path(location or "/var/log/slurm_jobcomp.log").open("a", encoding="utf-8") as file:
        file.write(jobcomp.format_filetxt_line(fields))


def _run_script(location: str, fields: JobCompFields) -> None:
    """Run the jobcomp script with the job's fields in its environment. Raises ValueError if it fails."""
    if fault := run_site_program([location], jobcomp.build_script_environment(fields), TIMEOUT_S):
        raise ValueError(fault)


def _post_json(location: str, body: object, content_type: str) -> None:
    """POST `body` as JSON to a URL. Raises ValueError if the URL is invalid or the server rejects the content."""
    url, headers = urlsplit(location if "://" in location else f"http://{location}"), {"Content-Type": content_type}
    credentials, _, host = url.netloc.rpartition("@")
    if url.scheme not in ("http", "https") or not host:
        raise ValueError(
            "JobCompLoc must be the HTTP or HTTPS URL of an Elasticsearch index or of a Kafka REST proxy topic"
        )
    if credentials:
        headers["Authorization"] = f"Basic {base64.b64encode(unquote(credentials).encode()).decode()}"
    request = urllib.request.Request(url._replace(netloc=host).geturl(), json.dumps(body).encode(), headers)  # noqa: S310
    try:
        urllib.request.urlopen(request, timeout=TIMEOUT_S).close()  # noqa: S310 checked above
    except HTTPError as error:
        if error.code in (400, 413, 422):
            raise ValueError(str(error)) from error
        raise


_WRITERS: dict[str | None, Callable[[str, JobCompFields], None]] = {
    "jobcomp/filetxt": _append_to_file,
    "jobcomp/script": _run_script,
    "jobcomp/elasticsearch": lambda location, fields: _post_json(
        location, jobcomp.build_json_document(fields), "application/json"
    ),
    "jobcomp/kafka": lambda location, fields: _post_json(
        location, {"records": [{"value": jobcomp.build_json_document(fields)}]}, "application/vnd.kafka.json.v2+json"
    ),
}
"""The writer for each JobCompType. Each raises ValueError if a retry would not help."""


class JobCompWriter:
    """A queue of job completion records with a background writer. It survives restarts of actors."""

    def __init__(self, config: Callable[[], Config], failures: FailureTracker) -> None:
        """Create an empty queue of job completion records. A writer thread runs only while it has records.

        `config` returns the current configuration, and write errors are reported to `failures`.
        """
        self._config, self._failures = config, failures
        self._queue: deque[JobCompFields] = deque()
        self._lock = threading.Lock()

    def enqueue(self, cluster: Cluster, job_id: int) -> None:
        """Queue the completion record of a job that has just ended, if JobCompType is set."""
        if self._config().job_comp_type not in _WRITERS or job_id not in cluster.jobs:
            return
        fields = jobcomp.collect_jobcomp_fields(cluster, cluster.jobs[job_id])
        with self._lock:
            if len(self._queue) >= MAX_QUEUED:
                log.error(
                    "job completion record dropped; it was not written to JobCompLoc",
                    job=job_id,
                    reason=f"the queue is full ({MAX_QUEUED} records)",
                )
                return
            self._queue.append(fields)
            if len(self._queue) == 1:
                ServiceThread("writes job completion records", self._drain_queue).start()

    def _drain_queue(self) -> None:
        """Write the queued job completion records in order, retrying failures, until none is left."""
        while True:
            while not self._try_write(self._queue[0]):
                time.sleep(RETRY_DELAY_S)
            with self._lock:
                self._queue.popleft()
                if not self._queue:
                    return

    def _try_write(self, fields: JobCompFields) -> bool:
        """Try to write one job completion record to JobCompLoc.

        Return True if it was written or dropped, and False if it should be retried.
        """
        config = self._config()
        if config.job_comp_type not in _WRITERS:
            log.warning(
                "job completion record dropped; it was not written to JobCompLoc",
                job=fields["jobid"],
                reason="JobCompType was changed",
            )
            return True
        try:
            with self._failures.watch_for_stall("job completion", "JobCompLoc"):
                _WRITERS[config.job_comp_type](config.job_comp_loc, jobcomp.with_owner_names(fields))
        except Exception as error:
            self._failures.report("job completion", str(error))
            if isinstance(error, OSError | http.client.HTTPException):
                return False
            log.error(
                "job completion record dropped; it was not written to JobCompLoc",
                job=fields["jobid"],
                reason=str(error),
            )
        return True

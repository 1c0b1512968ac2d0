"""Delivers job completion records (JobCompType) from the leader to a file, script or server.

One background thread sends them in order and retries failures. The queue is only in memory, so unlike the accounting
history it can lose records.
"""

import base64
import json
from collections.abc import Callable, Sequence
from http import HTTPStatus
from pathlib import Path
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

import structlog

from flurm.accounting import jobcomp
from flurm.accounting.jobcomp import JobCompFields
from flurm.config import Config
from flurm.controller.delivery_queue import DeliveryQueue, close_queues
from flurm.controller.failure_tracker import FailureTracker
from flurm.core.records.cluster import Cluster
from flurm.net.http_post import HttpPoster
from flurm.slurm.site_programs import run_site_program

MAX_QUEUED = 100_000
TIMEOUT_S = 60.0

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
    proxy_url = None if proxy_bypass(host) else getproxies().get(url.scheme)
    status = HttpPoster(proxy_url).post(
        url._replace(netloc=host).geturl(), json.dumps(body).encode(), headers, TIMEOUT_S
    )
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        raise (ValueError if status in (400, 413, 422) else OSError)(f"JobCompLoc returned HTTP {status}")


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
        """Start without a thread. `config` returns the current configuration, and errors go to `failures`."""
        self._config, self._failures = config, failures
        self._queue: DeliveryQueue[JobCompFields] | None = None

    def enqueue(self, cluster: Cluster, job_id: int) -> None:
        """Queue the completion record of a job that has just ended, if JobCompType is set."""
        if self._config().job_comp_type not in _WRITERS or job_id not in cluster.jobs:
            return
        self._queue = self._queue or DeliveryQueue("job completion", self._failures, self._write, MAX_QUEUED)
        if not self._queue.put(jobcomp.collect_jobcomp_fields(cluster, cluster.jobs[job_id])):
            log.error("the oldest job completion record was dropped; the queue for JobCompLoc is full")

    def close(self) -> None:
        """Stop the writer, waiting briefly for queued records to be written."""
        close_queues([self._queue] if self._queue else [])

    def _write(self, batch: Sequence[JobCompFields]) -> None:
        """Write one record to JobCompLoc. Raises OSError to retry it, and ValueError to drop it."""
        [fields], config = batch, self._config()
        if config.job_comp_type not in _WRITERS:
            log.warning("job completion record dropped; JobCompType was changed", job=fields["jobid"])
            return
        try:
            with self._failures.watch_for_stall("job completion", "JobCompLoc"):
                _WRITERS[config.job_comp_type](config.job_comp_loc, jobcomp.with_owner_names(fields))
        except ValueError as error:
            raise ValueError(f"job {fields['jobid']}: {error}") from error

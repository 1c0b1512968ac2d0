"""JobCompType: the leader tells a file, a program or a server of each job that ends, in order, from one helper thread.

What is not taken is tried again, and waits in memory meanwhile: the history is the record that loses nothing.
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

from actors.failures import Failures
from flurm.accounting import completion
from flurm.accounting.completion import Facts
from flurm.config import Config
from flurm.core.records.cluster import Cluster
from flurm.node.run_program import run_one
from flurm.threads import helper

__all__ = ["Completions"]

MOST_WAITING = 100_000
AGAIN_S, PATIENCE_S = 2.0, 60.0

log = structlog.get_logger(__name__)


def _write(place: str, facts: Facts) -> None:
    with Path(place or "/var/log/slurm_jobcomp.log").open("a", encoding="utf-8") as file:
        file.write(completion.line(facts))


def _run(place: str, facts: Facts) -> None:
    if fault := run_one([place], completion.environment(facts), PATIENCE_S):
        raise ValueError(fault)


def _post(place: str, body: object, kind: str) -> None:
    url, headers = urlsplit(place if "://" in place else f"http://{place}"), {"Content-Type": kind}
    who, _, where = url.netloc.rpartition("@")
    if url.scheme not in ("http", "https") or not where:
        raise ValueError(
            "JobCompLoc must be the HTTP or HTTPS URL of an Elasticsearch index or of a Kafka REST proxy topic"
        )
    if who:
        headers["Authorization"] = f"Basic {base64.b64encode(unquote(who).encode()).decode()}"
    request = urllib.request.Request(url._replace(netloc=where).geturl(), json.dumps(body).encode(), headers)  # noqa: S310
    try:
        urllib.request.urlopen(request, timeout=PATIENCE_S).close()  # noqa: S310 checked above
    except HTTPError as error:
        if error.code in (400, 413, 422):
            raise ValueError(str(error)) from error
        raise


_WAYS: dict[str | None, Callable[[str, Facts], None]] = {
    "jobcomp/filetxt": _write,
    "jobcomp/script": _run,
    "jobcomp/elasticsearch": lambda place, facts: _post(place, completion.document(facts), "application/json"),
    "jobcomp/kafka": lambda place, facts: _post(
        place, {"records": [{"value": completion.document(facts)}]}, "application/vnd.kafka.json.v2+json"
    ),
}
"""Each raises ValueError where another try would be in vain."""


class Completions:
    """Outlives the job manager."""

    def __init__(self, config: Callable[[], Config], failures: Failures) -> None:
        self._config, self._failures = config, failures
        self._waiting: deque[Facts] = deque()
        self._guard = threading.Lock()

    def tell(self, cluster: Cluster, job_id: int) -> None:
        """Of a job that has just ended."""
        if self._config().job_comp_type not in _WAYS or job_id not in cluster.jobs:
            return
        facts = completion.facts_of(cluster, cluster.jobs[job_id])
        with self._guard:
            if len(self._waiting) >= MOST_WAITING:
                log.error(
                    "job completion record dropped; it was not written to JobCompLoc",
                    job=job_id,
                    reason=f"the queue is full ({MOST_WAITING} records)",
                )
                return
            self._waiting.append(facts)
            if len(self._waiting) == 1:
                helper("writes job completion records", self._work).start()

    def _work(self) -> None:
        while True:
            while not self._is_done_with(self._waiting[0]):
                time.sleep(AGAIN_S)
            with self._guard:
                self._waiting.popleft()
                if not self._waiting:
                    return

    def _is_done_with(self, facts: Facts) -> bool:
        config = self._config()
        if config.job_comp_type not in _WAYS:
            log.warning(
                "job completion record dropped; it was not written to JobCompLoc",
                job=facts["jobid"],
                reason="JobCompType was changed",
            )
            return True
        try:
            with self._failures.watching("job completion", "JobCompLoc"):
                _WAYS[config.job_comp_type](config.job_comp_loc, completion.with_names(facts))
        except Exception as error:
            self._failures.tell("job completion", str(error))
            if isinstance(error, OSError | http.client.HTTPException):
                return False
            log.error(
                "job completion record dropped; it was not written to JobCompLoc", job=facts["jobid"], reason=str(error)
            )
        return True

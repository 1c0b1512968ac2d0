"""A controller in this process, asked over HTTP as a user who has no right, as another such, and as its owner."""

from __future__ import annotations

import contextlib
import io
import os
import pwd
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from flurm.application import Application
from flurm.client import connection
from flurm.config import load
from protocol.auth import make_user_token
from tests.application.controllers import until, write_config
from tests.rest.doors import Door

USER, OTHER, OWNER = "nobody", "daemon", pwd.getpwuid(os.getuid()).pw_name
SLURM, SLURMDB = "/slurm/v0.0.45", "/slurmdb/v0.0.45"
SCRIPT = "#!/bin/sh\ntrue\n"
_CLUSTER = """
[[flurm.nodes]]
name = "n[1-2]"
address = "127.0.0.1"
cpus = 4
memory = 4000

[[flurm.partitions]]
name = "debug"
nodes = "n[1-2]"
default = true

[[flurm.partitions]]
name = "secret"
nodes = "n2"
hidden = true
"""


class Served:
    """Two nodes that never answer, so that jobs wait."""

    def __init__(self, application: Application) -> None:
        self.application, self.config = application, application.config

    @classmethod
    @contextlib.contextmanager
    def running(cls, directory: Path, more: str = "", **keys) -> Iterator[Served]:
        path = write_config(directory, heartbeat_interval=3_600_000, **keys)
        path.write_text(path.read_text() + more + _CLUSTER)
        application = Application(load(path), path)
        application.start()
        try:
            made = cls(application)
            until(lambda: made.door().ask("GET", f"{SLURM}/nodes").status == 200, 120)
            yield made
        finally:
            application.stop()

    def token(self, user: str, made_s: float | None = None) -> str:
        return make_user_token(self.application.system.env.authority.jwt_key, user, made_s or time.time())

    def door(self, user: str = OWNER) -> Door:
        return Door(self.config.http_port, self.token(user))

    def submit(self, user: str = USER, **job) -> int:
        """The id of a new job."""
        answer = self.door(user).ask("POST", f"{SLURM}/job/submit", submission(**job))
        assert answer.status == 200, answer.text
        return answer.json["job_id"]

    def job(self, job_id: int | str) -> dict:
        return self.door().ask("GET", f"{SLURM}/job/{job_id}").json["jobs"][0]

    def printed(self, command, words: str) -> str:
        """What a command of FLURM's prints that succeeds."""
        with contextlib.redirect_stdout(_OfThisThread()) as out:
            assert command.run(words.split(), lambda: connection.configured(self.config)) == 0
        return out.getvalue()

    def job_count(self) -> int:
        return len(self.application.system.env.published.cluster.jobs)


class _OfThisThread(io.StringIO):
    """The controller's threads log to the same place."""

    def __init__(self) -> None:
        super().__init__()
        self._thread = threading.current_thread()

    def write(self, text: str) -> int:
        return super().write(text) if threading.current_thread() is self._thread else len(text)


def submission(**job) -> dict:
    return {"script": SCRIPT, "job": {"environment": ["PATH=/bin"], "current_working_directory": "/tmp"} | job}

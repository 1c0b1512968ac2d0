"""An in-process controller that tests call over HTTP as its owner or as one of two unprivileged users."""

import contextlib
import io
import os
import pwd
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from flurm.app.application import Application
from flurm.client import connection
from flurm.config import load
from protocol.auth import make_user_token
from tests.support.controller.in_process import write_config
from tests.support.rest.http_client import RestClient
from tests.support.waiting import wait_until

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


class RestServer:
    """An in-process controller whose two nodes never register, so that jobs stay pending."""

    def __init__(self, application: Application) -> None:
        self.application, self.config = application, application.config

    @classmethod
    @contextlib.contextmanager
    def running(cls, directory: Path, extra_toml: str = "", **settings) -> Iterator[RestServer]:
        """Start a controller in `directory` and yield it once it serves REST requests."""
        path = write_config(directory, heartbeat_interval=3_600_000, **settings)
        path.write_text(path.read_text() + extra_toml + _CLUSTER)
        application = Application(load(path), path)
        application.start()
        try:
            server = cls(application)
            wait_until(lambda: server.client().request("GET", f"{SLURM}/nodes").status == 200, 120)
            yield server
        finally:
            application.stop()

    def token(self, user: str, issued_s: float | None = None) -> str:
        return make_user_token(self.application.system.env.authority.jwt_key, user, issued_s or time.time())

    def client(self, user: str = OWNER) -> RestClient:
        """Return a REST client authenticated as `user`."""
        return RestClient(self.config.http_port, self.token(user))

    def submit(self, user: str = USER, **job) -> int:
        """Submit a job over REST and return its ID."""
        response = self.client(user).request("POST", f"{SLURM}/job/submit", submit_body(**job))
        assert response.status == 200, response.text
        return response.json["job_id"]

    def job(self, job_id: int | str) -> dict:
        """Return a job's REST representation."""
        return self.client().request("GET", f"{SLURM}/job/{job_id}").json["jobs"][0]

    def run_command(self, command, args: str) -> str:
        """Run one of FLURM's client commands, assert that it succeeds and return its stdout."""
        with contextlib.redirect_stdout(_SingleThreadBuffer()) as out:
            assert command.run(args.split(), lambda: connection.client_from_config(self.config)) == 0
        return out.getvalue()

    def job_count(self) -> int:
        return len(self.application.system.env.published.cluster.jobs)


class _SingleThreadBuffer(io.StringIO):
    """A stdout replacement that drops writes from other threads, because the controller also logs there."""

    def __init__(self) -> None:
        super().__init__()
        self._thread = threading.current_thread()

    def write(self, text: str) -> int:
        return super().write(text) if threading.current_thread() is self._thread else len(text)


def submit_body(**job) -> dict:
    """Return the body of a job submission request with the given job fields."""
    return {"script": SCRIPT, "job": {"environment": ["PATH=/bin"], "current_working_directory": "/tmp"} | job}

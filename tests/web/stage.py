"""Pages of clusters that are made up, and a visitor who speaks HTTP as a browser does.

A `Stage` serves the application of a real controller over a cluster that a test has made by commands alone, so that it
may have a thousand nodes, GPUs, or a hundred thousand jobs.
"""

from __future__ import annotations

import contextlib
import copy
import html
import http.client
import json
import random
import re
import socket
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from actors.net.http_servers import Connection, Servers, serve
from actors.published import Published
from flurm.core import commands as c
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.reservations import Wish
from flurm.core.records.tables import put_all
from flurm.net import rpc
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from flurm.web import app
from protocol.auth import make_user_token
from tests.core.site import Site

PATIENCE_S = 60


class Stage:
    def __init__(self, application) -> None:
        real = application.system
        self.env = copy.copy(real.env)
        self.env.published = Published()
        self.env.published.health = {"status": "healthy", "consensus": "leader"}
        self.env.call_node = _nobody_there
        listening = socket.create_server(("127.0.0.1", 0))
        self.port = listening.getsockname()[1]
        system = self.system = SimpleNamespace(env=self.env, tree=real.tree, processes=real.processes, past=real.past)
        self.servers = self.env.published.http_servers = Servers([serve(app.create(system), listening, Connection)])

    def show(self, site: Site) -> None:
        """Its nodes and its accounts are nowhere, so they are not asked."""
        self.env.config = msgspec.structs.replace(site.config, accounting_storage_type="accounting_storage/none")
        self.env.published.cluster = site.cluster
        self.env.published.verdicts = getattr(site, "verdicts", {})


def _nobody_there(*_, **__):
    raise rpc.Unreachable("the nodes are made up")


def site_of(*lines: str) -> Site:
    """One whose clock is the real one."""
    site = Site(*lines)
    site.now_s = int(time.time())
    return site


def campus(more_nodes: int = 0) -> Site:
    """A small institute on a busy day."""
    site = site_of(
        "ClusterName=aurora", "GresTypes=gpu", "SelectType=select/cons_tres", "SelectTypeParameters=CR_Core_Memory",
        "NodeName=gpu[1-6] CPUs=32 RealMemory=524288 Gres=gpu:a100:4",
        f"NodeName=cpu[01-{20 + more_nodes}] CPUs=64 RealMemory=262144 Features=epyc",
        f"PartitionName=batch Nodes=cpu[01-{20 + more_nodes}] MaxTime=2-0 DefMemPerCPU=2048",
        "PartitionName=gpu Nodes=gpu[1-6] MaxTime=1-0 DefMemPerCPU=8192",
    )  # fmt: skip
    chance, now_s, cards = random.Random(7), site.now_s, tuple(Device("gpu", at, "a100") for at in range(4))
    for name in (name for name in site.cluster.nodes if name.startswith("gpu")):
        facts = NodeFacts(cpus=32, real_memory_mib=524288)
        site.do(c.RegisterNode(now_s=now_s, name=name, facts=facts, found=cards))
    site.do(c.UpdateNode(0, "cpu07", "drain", "DIMM 3 reports errors", now_s=now_s - 5000))
    site.do(c.UpdateNode(0, "cpu15", "down", "power supply", now_s=now_s - 90000))
    course = Wish(now_s + 9 * 3600, duration_s=4 * 3600, nodes="gpu[5-6]", lists={"users": ("u3",)}, uids={"u3": 1003})
    site.do(c.Reserve(0, "course", course, is_new=True, now_s=now_s))
    work = (
        ("relax", "chem"),
        ("md-run", "chem"),
        ("align", "bio"),
        ("assemble", "bio"),
        ("ocean", "geo"),
        ("train", "ml"),
    )
    for number in range(60):
        site.now_s = now_s - 3400 + 55 * number
        uid = chance.randrange(len(work))
        name, account = work[uid]
        size = {"partition": "gpu", "cpus_per_task": 8, "tres_per_node": f"gres:gpu:{chance.choice((1, 2, 4))}"}
        if account != "ml":
            size = {"partition": "batch", "num_tasks": chance.choice((8, 16, 24, 48, 96))}
        site.submit(
            user=1001 + uid, user_name=f"u{uid + 1}", name=f"{name}-{chance.randrange(100):02}", account=account,
            time_limit_min=60 * chance.choice((2, 4, 6, 12)), **size,
        )  # fmt: skip
        site.schedule()
    site.submit(user=1003, user_name="u3", name="sweep", account="bio", partition="batch", array="0-99", hold=True)
    site.schedule()
    site.verdicts = plan(site.cluster, queue_order(site.cluster, now_s), now_s).verdicts
    return site


def with_many_jobs(site: Site, count: int, users: int = 300) -> Site:
    """So many more that wait, of different users, names and priorities."""
    chance, like = random.Random(1), site.job(site.submit(partition="batch", time_limit_min=60))
    specs = [like.spec.with_(user_id=2000 + n, user_name=f"u{n}", account=f"a{n % 30}") for n in range(users)]
    jobs = (
        like.with_(
            id=number, spec=chance.choice(specs), script=like.script.with_(name=f"step-{chance.randrange(10**6)}"),
            priority=chance.randrange(1, 10**6),
        )
        for number in range(like.id + 1, like.id + count)
    )  # fmt: skip
    site.cluster = put_all(site.cluster, list(jobs)).with_(next_job_id=like.id + count)
    return site


def token_of(env, name: str, lifespan_s: int = 3600, made_s: float | None = None) -> str:
    return make_user_token(env.authority.jwt_key, name, made_s or time.time(), lifespan_s)


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    html: str

    @property
    def text(self) -> str:
        """What a reader sees."""
        return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", self.html)).split())

    @property
    def jobs(self) -> list[str]:
        """The labels in the list, from the top."""
        return re.findall(r'<td class="job"><a [^>]*>([^<]*)', self.html)


class Visitor:
    """Keeps his cookie, and says where his forms come from."""

    def __init__(self, port: int, token: str | None = None, host: str = "127.0.0.1") -> None:
        self.host, self.port, self.cookie = host, port, ""
        self.origin = f"http://{host}:{port}"
        if token:
            assert self.post("/login", {"token": token}).status == 303

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.host, self.port, timeout=PATIENCE_S)

    def get(self, path: str, **headers: str) -> Answer:
        return self._ask("GET", path, None, headers)

    def post(self, path: str, form: dict | bytes, headers: dict | None = None) -> Answer:
        body = form if isinstance(form, bytes) else urlencode(form, doseq=True)
        return self._ask("POST", path, body, {"Origin": self.origin} if headers is None else headers)

    @contextlib.contextmanager
    def events(self, path: str) -> Iterator[Iterator[tuple[str, object]]]:
        with contextlib.closing(self.connect()) as connection:
            connection.request("GET", path, headers={"Accept": "text/event-stream", "Cookie": self.cookie})
            with connection.getresponse() as answer:
                lines = (line.decode().strip().partition(": ") for line in answer)
                values = (value for name, _, value in lines if name in ("event", "data"))
                yield ((kind, json.loads(next(values))) for kind in values)

    def _ask(self, method: str, path: str, body, headers: dict) -> Answer:
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, {"Cookie": self.cookie} | headers)
            answer = connection.getresponse()
            self.cookie = answer.headers.get("Set-Cookie", self.cookie).partition(";")[0]
            return Answer(answer.status, answer.headers, answer.read().decode())

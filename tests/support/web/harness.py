"""A web UI server for synthetic clusters, and an HTTP client that behaves like a browser.

`WebHarness` serves a real controller's web application over a cluster state that a test built from commands. That state
can therefore have a thousand nodes, GPUs, or a hundred thousand jobs.
"""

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

from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.controller.published import Published
from flurm.controller.read_replica.client import ReplicaClient
from flurm.core import commands as c
from flurm.core.records.fault_tolerance import IdleGpus
from flurm.core.records.gres import Device, parse_node_gres
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.reservations import ReservationRequest
from flurm.core.records.tables import put_new_jobs
from flurm.net import rpc
from flurm.net.server.http_servers import HttpServerGroup, LimitedHttpConnection, start_http_server
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from flurm.web import app
from protocol.auth import make_user_token
from protocol.gpu_samples import GpuReport, GpuSample, OutsideProcess
from tests.support.core.configured_site import ConfiguredSite

TIMEOUT_S = 60
MARKUP = "<img src=x onerror='x'>\"\u202e\x1b"


class WebHarness:
    """A web UI server that displays whichever cluster state a test publishes."""

    def __init__(self, application) -> None:
        real = application.system
        self.env = copy.copy(real.env)
        self.env.published = Published()
        self.env.published.health = {"status": "healthy", "consensus": "leader"}
        self.env.call_node = _raise_unreachable
        listener = socket.create_server(("127.0.0.1", 0))
        self.port = listener.getsockname()[1]
        system = self.system = SimpleNamespace(
            env=self.env, tree=real.tree, processes=real.processes, exited_counts=real.exited_counts
        )
        self.env.read_replica = ReplicaClient(system)
        self.servers = self.env.published.http_servers = HttpServerGroup(
            [start_http_server(app.create_public_app(system), listener, LimitedHttpConnection)]
        )

    def show(self, site: ConfiguredSite) -> None:
        """Publish the cluster of `site`. Its nodes and accounting storage do not exist and are not contacted."""
        self.env.config = msgspec.structs.replace(site.config, accounting_storage_type="accounting_storage/none")
        self.env.published.cluster = site.cluster
        self.env.published.verdicts = getattr(site, "verdicts", {})
        self.env.gpu_samples = getattr(site, "gpu_samples", GpuSampleTable())


def _raise_unreachable(*_, **__):
    raise rpc.UnreachableError("the nodes are made up")


def make_site(*lines: str) -> ConfiguredSite:
    """Build an in-process cluster from slurm.conf lines, with its clock set to the current time."""
    site = ConfiguredSite(*lines)
    site.now_s = int(time.time())
    return site


def make_busy_site(extra_nodes: int = 0) -> ConfiguredSite:
    """Build a small, busy cluster with GPUs, unavailable nodes, a reservation and about 60 jobs."""
    site = make_site(
        "ClusterName=aurora", "GresTypes=gpu", "SelectType=select/cons_tres", "SelectTypeParameters=CR_Core_Memory",
        "NodeName=gpu[1-6] CPUs=32 RealMemory=524288 Gres=gpu:a100:4",
        f"NodeName=cpu[01-{20 + extra_nodes}] CPUs=64 RealMemory=262144 Features=epyc",
        f"PartitionName=batch Nodes=cpu[01-{20 + extra_nodes}] MaxTime=2-0 DefMemPerCPU=2048",
        "PartitionName=gpu Nodes=gpu[1-6] MaxTime=1-0 DefMemPerCPU=8192",
    )  # fmt: skip
    rng, now_s, gpus = random.Random(7), site.now_s, tuple(Device("gpu", index, "a100") for index in range(4))
    for name in (name for name in site.cluster.nodes if name.startswith("gpu")):
        facts = NodeFacts(cpus=32, real_memory_mib=524288)
        site.do(c.RegisterNode(now_s=now_s, name=name, facts=facts, reported_gres=gpus))
    site.do(c.UpdateNode(0, "cpu07", "drain", "DIMM 3 reports errors", now_s=now_s - 5000))
    site.do(c.UpdateNode(0, "cpu15", "down", "power supply", now_s=now_s - 90000))
    course = ReservationRequest(
        now_s + 9 * 3600, duration_s=4 * 3600, nodes="gpu[5-6]", lists={"users": ("u3",)}, uids={"u3": 1003}
    )
    site.do(c.SetReservation(0, "course", course, is_new=True, now_s=now_s))
    workloads = (
        ("relax", "chem"),
        ("md-run", "chem"),
        ("align", "bio"),
        ("assemble", "bio"),
        ("ocean", "geo"),
        ("train", "ml"),
    )
    for number in range(60):
        site.now_s = now_s - 3400 + 55 * number
        uid = rng.randrange(len(workloads))
        name, account = workloads[uid]
        size = {"partition": "gpu", "cpus_per_task": 8, "tres_per_node": f"gres:gpu:{rng.choice((1, 2, 4))}"}
        if account != "ml":
            size = {"partition": "batch", "num_tasks": rng.choice((8, 16, 24, 48, 96))}
        site.submit(
            user=1001 + uid, user_name=f"u{uid + 1}", name=f"{name}-{rng.randrange(100):02}", account=account,
            time_limit_min=60 * rng.choice((2, 4, 6, 12)), **size,
        )  # fmt: skip
        site.schedule()
    site.submit(user=1003, user_name="u3", name="sweep", account="bio", partition="batch", array="0-99", hold=True)
    site.schedule()
    site.verdicts = plan(site.cluster, queue_order(site.cluster, now_s), now_s).verdicts
    return site


def make_gpu_lab(job_name: str = "finetune-7b") -> ConfiguredSite:
    """Build a lab with 12 measured GPUs of two models: busy, idle and warned, occupied, free and drained."""
    site = make_site(
        "ClusterName=aurora", "GresTypes=gpu", "SelectType=select/cons_tres", "SelectTypeParameters=CR_Core_Memory",
        "NodeName=gpu[1-2] CPUs=32 RealMemory=524288 Gres=gpu:a100:4",
        "NodeName=ws[1-2] CPUs=16 RealMemory=65536 Gres=gpu:rtx_4090:2",
        "PartitionName=gpu Nodes=gpu[1-2],ws[1-2] Default=YES DefMemPerCPU=2048",
    )  # fmt: skip
    now_s, site.gpu_samples = site.now_s, GpuSampleTable()
    for node in [node for node in site.cluster.nodes.values() if node.gres]:
        (gres,) = parse_node_gres(node.gres)
        gpus = tuple(Device("gpu", index, gres.type) for index in range(gres.count))
        facts = NodeFacts(cpus=node.cpus, real_memory_mib=node.real_memory_mib)
        site.do(c.RegisterNode(now_s=now_s, name=node.name, facts=facts, reported_gres=gpus))
    site.now_s = now_s - 7200
    for uid, user, name, node, gpus in (
        (1001, "alice", job_name, "gpu1", 4),
        (1002, "bob", "sweep-lr", "gpu2", 2),
        (1003, "carol", "notebook", "gpu2", 1),
    ):
        size = {"required_nodes": node, "tres_per_node": f"gres:gpu:{gpus}", "time_limit_min": 600}
        job_id = site.submit(user=uid, user_name=user, name=name, **size)
        site.schedule()
        site.do(c.LaunchDone(now_s=site.now_s, job_id=job_id, restarts=0))
    site.do(c.SetIdleWarning(job_id, 0, IdleGpus(now_s - 1300, now_s - 400, 1, 91, 310, now_s + 500), now_s=now_s))
    site.do(c.UpdateNode(0, "ws2", "drain", "driver upgrade", now_s=now_s))
    use = {
        "gpu1": ((98, 37900), (97, 37400), (99, 37400), (96, 37400)),
        "gpu2": ((71, 18200), (64, 18200), (0, 310), (0, 0)),
        "ws1": ((83, 14100), (2, 450)),
    }
    outside = {("ws1", 0): (OutsideProcess(48213, "python", 1004, "dave"),)}
    for sequence, at_s in enumerate((now_s - 1300, now_s)):
        for name, values in use.items():
            total_mib = 40960 if name.startswith("gpu") else 24576
            samples = tuple(
                GpuSample(index, percent, percent, mib, total_mib, outside.get((name, index), ()))
                for index, (percent, mib) in enumerate(values)
            )
            site.gpu_samples.record(GpuReport(name, sequence, samples), at_s, interval_s=3600)
    site.now_s = now_s
    return site


def with_many_jobs(site: ConfiguredSite, count: int, users: int = 300) -> ConfiguredSite:
    """Add `count` pending jobs with varied users, names and priorities, and return `site`."""
    rng, template = random.Random(1), site.job(site.submit(partition="batch", time_limit_min=60))
    specs = [template.spec.with_(user_id=2000 + n, user_name=f"u{n}", account=f"a{n % 30}") for n in range(users)]
    jobs = (
        template.with_(
            id=number, spec=rng.choice(specs), script=template.script.with_(name=f"step-{rng.randrange(10**6)}"),
            priority=rng.randrange(1, 10**6),
        )
        for number in range(template.id + 1, template.id + count)
    )  # fmt: skip
    site.cluster = put_new_jobs(site.cluster, list(jobs)).with_(next_job_id=template.id + count)
    return site


def token_of(env, name: str, lifespan_s: int = 3600, issued_s: float | None = None) -> str:
    """Return a JWT for the named user, signed with the controller's key."""
    return make_user_token(env.authority.jwt_key, name, issued_s or time.time(), lifespan_s)


class PageResponse(NamedTuple):
    """The status, headers and HTML of a web UI response."""

    status: int
    headers: http.client.HTTPMessage
    html: str

    @property
    def text(self) -> str:
        """The visible text, without tags and with whitespace collapsed."""
        return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", self.html)).split())

    @property
    def jobs(self) -> list[str]:
        """The job labels in the job table, from top to bottom."""
        return re.findall(r'<td class="job"><a [^>]*>([^<]*)', self.html)


class WebClient:
    """An HTTP client that keeps its session cookie and sends an Origin header with forms."""

    def __init__(self, port: int, token: str | None = None, host: str = "127.0.0.1") -> None:
        self.host, self.port, self.cookie = host, port, ""
        self.origin = f"http://{host}:{port}"
        if token:
            assert self.post("/login", {"token": token}).status == 303

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.host, self.port, timeout=TIMEOUT_S)

    def get(self, path: str, **headers: str) -> PageResponse:
        return self._request("GET", path, None, headers)

    def post(self, path: str, form: dict | bytes, headers: dict | None = None) -> PageResponse:
        body = form if isinstance(form, bytes) else urlencode(form, doseq=True)
        return self._request("POST", path, body, {"Origin": self.origin} if headers is None else headers)

    @contextlib.contextmanager
    def events(self, path: str, *, heartbeats: bool = False) -> Iterator[Iterator[tuple[str, object]]]:
        """Open a page's server-sent event stream and yield an iterator of (event type, decoded data)."""
        with contextlib.closing(self.connect()) as connection:
            connection.request("GET", path, headers={"Accept": "text/event-stream", "Cookie": self.cookie})
            with connection.getresponse() as response:
                lines = (line.decode().strip().partition(": ") for line in response)
                values = (value for name, _, value in lines if name in ("event", "data"))
                events = ((kind, json.loads(next(values))) for kind in values)
                yield (event for event in events if heartbeats or event[0] != "heartbeat")

    def _request(self, method: str, path: str, body, headers: dict) -> PageResponse:
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, {"Cookie": self.cookie} | headers)
            response = connection.getresponse()
            self.cookie = response.headers.get("Set-Cookie", self.cookie).partition(";")[0]
            return PageResponse(response.status, response.headers, response.read().decode())

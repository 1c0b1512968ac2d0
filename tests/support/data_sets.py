"""A cluster state with data sets, driven through the leader's handlers as users and nodes would."""

from flurm.bridge import data_sets as handlers
from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs.submission import submit
from flurm.config import Config
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Settings
from flurm.core.records.nodes import NodeFacts
from protocol import data_sets as wire
from protocol.extensions import decode_reply
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import FakeBlobStore, make_job_description
from tests.support.core.world import ALICE, BOB, ROOT, World

UIDS = {"root": ROOT, "alice": ALICE, "bob": BOB, "carol": 1003}
LAB = Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, has_lab_defaults=True)


class DataWorld(World):
    """A `World` without a slurm.conf. `stores` has the digests that each node holds, by version ID."""

    def __init__(self, nodes=3, settings=LAB):
        super().__init__(nodes, settings=settings)
        self.stores = {name: {} for name in self.cluster.node_order}
        self.room_bytes = dict.fromkeys(self.cluster.nodes, 1 << 40)
        self._uploads = 0
        if settings.has_lab_defaults:
            self.settle()

    def register(self, name, cpus=2, jobs=(), since_s=0):
        facts = NodeFacts(
            cpus=cpus, real_memory_mib=1000, is_flurm=True, supervises_runs=True, unpacks_code=True, places_inputs=True
        )
        return self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, jobs=jobs, since_s=since_s))

    def context(self, user):
        uid, config, blobs = UIDS[user], Config(job_directory="/jobs"), FakeBlobStore().introduce
        return Context(self.cluster, NEWEST, uid, uid, self.now_s, config, caller_name=user, prepare_blobs=blobs)

    def ask(self, request, user="alice"):
        """Return the reply to a request, which is None after a command, or a `Rejected`."""
        is_from_node = isinstance(request, wire.StorageRequest)
        result = (handlers.handle_node_request if is_from_node else handlers.handle_request)(
            request, self.context(user)
        )
        if isinstance(result, ManagerCall):
            return reply if isinstance(reply := self.do(result.command), Rejected) else None
        return result if isinstance(result, Rejected) else decode_reply(request, result[1])

    def begin(self, name="corpus", user="alice", node="n1", is_shared=False, size=100, files=1):
        self._uploads += 1
        version_id = f"{self._uploads:024x}"
        assert self.ask(wire.BeginUpload(version_id, name, node, size, files, is_shared), user) is None
        self.stores[node][version_id] = ""
        return version_id

    def put(self, name="corpus", user="alice", node="n1", digest=None, **options):
        """Upload and publish a version, and return its ID."""
        version_id = self.begin(name, user, node, **options)
        self.stores[node][version_id] = digest or version_id
        assert self.ask(wire.PublishUpload(version_id, digest or version_id), user) is None
        return version_id

    def report(self, node, **fields):
        """Report until the leader gives orders, and return them."""
        for _ in range(5):
            report = wire.StorageReport(node, dict(self.stores[node]), self.room_bytes[node], **fields)
            if (orders := self.ask(report, "root")) is not None:
                return orders
        raise AssertionError("the reports keep changing the state")

    def settle(self):
        """Let the nodes that are up follow their orders until nothing is left to do."""
        for node in [name for name in self.stores if self.node(name).is_up] * 4:
            orders = self.report(node)
            self.stores[node] |= {orders.copy.id: orders.copy.digest} if orders.copy else {}
            for version_id in orders.discard:
                self.stores[node].pop(version_id, None)

    def holders(self, version_id):
        """Return the nodes that really have a version."""
        return [node for node, store in self.stores.items() if store.get(version_id)]

    def listed(self, user="alice"):
        return sorted(f"{each.owner}/{each.name}@{each.number}" for each in self.ask(wire.ListData(), user).versions)

    def power_off(self, node):
        self.do(c.NodesMissing(now_s=self.now_s, names=(node,), down=True))

    def sbatch(self, lines, user="alice", **fields):
        """Submit a script with these directives, and return the job's ID or the text of its rejection."""
        uid = UIDS[user]
        record = make_job_description(script=f"#!/bin/sh\n{lines}\ntrue\n", user_id=uid, group_id=uid, **fields)
        action = submit(record, self.context(user))
        reply = self.do(action.command) if isinstance(action, ManagerCall) else action
        return reply.text if isinstance(reply, Rejected) else reply.job_id

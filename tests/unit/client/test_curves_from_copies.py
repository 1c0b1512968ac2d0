"""The curves of a sweep whose node is off are read from the copies in batches."""

from collections import Counter

import msgspec

from flurm.client import read_ahead
from flurm.client.cp import node_files
from flurm.client.errors import RpcError
from flurm.client.steps.node_client import NodeClient
from flurm.client.sweeps.curves import CurveFile, CurveReader, JobCurves
from flurm.trees.messages import Commit
from flurm.trees.sending import send_tree
from flurm.trees.walking import Tree
from protocol.curves import Curves
from protocol.errno import Errno
from protocol.extensions import TO_NODE, decode_request, find_extension
from protocol.job_copies import Holder as Address
from protocol.job_copies import Holders
from protocol.messages import ForwardData
from protocol.read_batch import Answer, ReadBatch
from tests.support.code_snapshots import LocalSource, snapshot_of
from tests.support.copies import Holder, write

TASKS = 100


def test_copies_give_the_tasks_own_lines_with_few_requests(tmp_path, monkeypatch):
    LocalSource(snapshot_of(tmp_path / "project", {"metrics.jsonl": '{"local": 1}\n'})).unpack(tmp_path / "job")
    write(tmp_path / "job", {"metrics.jsonl": b'{"local": 1}\n{"loss": 0.25}\n'})
    holder, requests = Holder(tmp_path / "store"), Counter()
    send_tree(Tree(str(tmp_path / "job")), holder.call, Commit(labels={"node": "n1", "run": 0, "is_final": True}))

    def request(self, node, msg_type, record, timeout_s=0):
        requests[node] += 1
        if node == "n1":
            return RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
        asked = decode_request(find_extension(TO_NODE, record), record)
        if isinstance(asked, ReadBatch):
            return ForwardData(
                data=msgspec.msgpack.encode([Answer(data=holder.exchange(item.data)) for item in asked.items])
            )
        return ForwardData(data=holder.exchange(asked.data))

    monkeypatch.setattr(NodeClient, "request", request)
    monkeypatch.setattr(node_files, "describe_unreachable", lambda controller, node: node)
    monkeypatch.setattr(read_ahead, "find_holders", lambda *_: Holders([Address("n2", "n2", 1, True)], False))
    files = [CurveFile(task, "n1", f"/jobs/job-1_{task}-abcdef", "metrics.jsonl") for task in range(TASKS)]
    found = CurveReader(None).read_last_values(files)
    assert [(each.content.is_complete, each.content.values, each.note) for each in found.values()] == [
        (True, {"loss": 0.25}, "")
    ] * TASKS
    assert requests.total() < TASKS / 2, requests


def test_file_that_turns_out_to_be_missing_is_no_longer_being_read(monkeypatch):
    rounds = iter([{7: JobCurves(Curves(is_complete=False), "still being read")}, {}])
    monkeypatch.setattr(CurveReader, "read", lambda *_: next(rounds))
    assert CurveReader(None).read_last_values([CurveFile(7, "n1", "/jobs/7", "metrics.jsonl")]) == {}

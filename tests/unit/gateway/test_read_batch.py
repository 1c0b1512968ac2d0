"""A node's answers to a batch of reading requests, and a command's use of them. The node runs in this process."""

import errno
import json
import os
import tempfile
from types import SimpleNamespace

import msgspec
import pytest

from flurm.client import job_monitor, read_ahead
from flurm.client.cp.array_download import prepare_downloads, task_destination
from flurm.client.cp.fetched_files import FetchedFiles
from flurm.client.cp.local_edits import EditGuard
from flurm.client.cp.transfer import Copier
from flurm.client.errors import CommandError, RpcError
from flurm.client.output.task_outputs import SiblingOutputs
from flurm.client.steps.node_client import NodeClient
from flurm.node import output_records, user_file_ops
from flurm.node.copies import service
from flurm.node.daemon import requests
from flurm.node.daemon import user_file_ops as daemon_file_ops
from flurm.node.daemon.rpc_exchange import DeferredResponse, RpcExchange
from flurm.trees.messages import Measure, Open, Prepare, encode, split
from protocol.auth.identity import Identity
from protocol.constants import JobState, MessageType
from protocol.errno import Errno
from protocol.extensions import CleanDirectories, CopiedOutput, CopyFiles, StoredCopy, encode_request
from protocol.job_copies import Holders
from protocol.job_output import JobOutputRequest
from protocol.messages import ForwardData, JobInfo
from protocol.read_batch import MAX_ITEM_BYTES, MAX_ITEMS, Answer, Item, ReadBatch

ALICE, BOB, ROOT = Identity(2001, 2001, name="alice"), Identity(2002, 2002, name="bob"), Identity(0, 0)
FIND = encode({"do": "find", "path": "", "pattern": "out"})


class Node:
    """flurmd's handlers, with the tasks of alice's array 100. `users` has the user of each process for files."""

    def __init__(self, root, monkeypatch):
        self.root, self.users, self.addresses, self.tasks, self.refusal = root, [], [], [], None
        self.settings = SimpleNamespace(spool_dir=root, trusted_uids={0}, has_slurm_conf=False)
        self.controller = SimpleNamespace(uid=ALICE.uid, is_remote_login=True, config=SimpleNamespace(slurm_conf=None))
        monkeypatch.chdir(root)
        monkeypatch.setattr(NodeClient, "request", lambda _, node, kind, record, *timeout: self.serve_client(record))
        monkeypatch.setattr(daemon_file_ops, "request_file_op", self.run_file_op)

    def add_task(self, output=b"", owner=ALICE):
        job_id = 100 + len(self.tasks)
        (directory := self.root / f"work{job_id}").mkdir()
        (directory / "out").write_bytes(output)
        plan = {"name": "step", "job_id": job_id, "uid": owner.uid, "user": owner.name, "gid": owner.gid, "gids": []}
        output_records.record_paths(self.root, plan | {"work_dir": str(directory), "stdout": "out", "stderr": None})
        job = JobInfo(job_id=job_id, array_job_id=100, array_task_id=job_id - 100, job_state=JobState.COMPLETE)
        job.user_id, job.batch_flag, job.batch_host, job.work_dir = owner.uid, 1, "n1", str(directory)
        self.tasks.append(job)
        return job_id

    def run_file_op(self, request, system, block=b""):
        self.users.append(request["uid"])
        with tempfile.TemporaryFile(buffering=0) as file:
            file.write(block)
            try:
                user_file_ops.load_agent()[request["do"]](json.loads(json.dumps(request)), file.fileno())
            except OSError as error:
                return error.errno, b""
            finally:
                os.chdir(self.root)
            file.seek(len(block))
            return 0, file.read()

    def send(self, record, caller):
        exchange = RpcExchange(SimpleNamespace(msg_type=MessageType.REQUEST_FORWARD_DATA), caller, record, None)
        system = SimpleNamespace(env=SimpleNamespace(settings=self.settings))
        response = requests.authorize_request(exchange, system) or requests.serve_request(exchange, system)
        return (response.wait() if isinstance(response, DeferredResponse) else response).body

    def serve_client(self, record):
        self.addresses.append(name := record.address.removeprefix("/dev/null/flurm-").partition("/")[0])
        if self.refusal and name == "batch":
            return RpcError(self.refusal)
        body = self.send(record, ALICE)
        return body if isinstance(body, ForwardData) else RpcError(body.return_code)

    def ask(self, items, caller=ALICE, **limits):
        batch = ReadBatch([Item(record.address, record.data) for record in map(encode_request, items)], **limits)
        return msgspec.msgpack.decode(self.send(encode_request(batch), caller).data, type=list[Answer | None])


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


def output_of(job_id):
    return JobOutputRequest(job_id, "stdout", 0)


@pytest.mark.parametrize(
    ("caller", "errors", "users"),
    [
        (ALICE, [0, Errno.ESLURM_USER_ID_MISSING], [ALICE.uid]),
        (BOB, [Errno.ESLURM_USER_ID_MISSING, 0], [BOB.uid]),
        (Identity(2001, 2001, name="eve"), [Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_USER_ID_MISSING], []),
        (ROOT, [0, 0], [ALICE.uid, BOB.uid]),
    ],
)
def test_each_item_is_read_only_for_its_owner_and_as_its_owner(node, caller, errors, users):
    ids = node.add_task(b"alice"), node.add_task(b"bob", BOB)
    answers = node.ask([*map(output_of, ids), *(CopyFiles(job_id, "", FIND) for job_id in ids)], caller)
    assert [(answer.error, bool(answer.data)) for answer in answers] == [(error, not error) for error in errors * 2]
    assert node.users == users * 2


def test_copy_in_a_batch_does_not_exist_for_another_user(node):
    service.open_store(node.settings).copy("job-1-ab.0")(Open("alice"))
    heads = [node.ask([StoredCopy("job-1-ab.0", encode({"do": "head"}))], caller)[0] for caller in (ALICE, BOB)]
    assert [split(head.data).get("error") for head in heads] == [None, "there is no such copy"]


def test_batch_refuses_all_but_reading_requests_even_from_root(node):
    job_id = node.add_task()
    items = [CopyFiles(job_id, "", encode(each)) for each in (Prepare("new", "m", True), Measure("", "out"))]
    items += [StoredCopy("job-1-ab.0", encode(Open())), CopiedOutput("n1", encode({"do": "append"}))]
    items += [CopyFiles(job_id, "", b"{"), CleanDirectories(0, b'{"do": "read"}'), ReadBatch([])]
    assert node.ask(items, ROOT) == [Answer(errno.EINVAL)] * len(items) and not node.users


def test_batch_is_bounded(node):
    items = [output_of(node.add_task(bytes(size))) for size in (MAX_ITEM_BYTES + 1, 10, 100, 10)]
    answers = node.ask(items, max_bytes=MAX_ITEM_BYTES + 50)
    assert [answer and len(answer.data) for answer in answers] == [None, 10, 100, None]
    for batch in (ReadBatch([Item("")] * (MAX_ITEMS + 1)), ReadBatch([], 1 << 30)):
        assert node.send(encode_request(batch), ALICE).return_code == errno.EINVAL


def show_logs(node, monkeypatch, tail=None):
    monkeypatch.setattr(job_monitor, "fetch_all_tasks", lambda *_: node.tasks)
    node.controller.config.job_file_append = False
    job_monitor.show_outputs("100_[0-99]", node.controller, lambda text: None, follow=False, tail=tail)


@pytest.mark.parametrize(("tail", "expected"), [(None, b"x" * 300 + b"\n%d\n"), (1, b"%d\n")])
def test_logs_of_an_array_take_one_request(node, monkeypatch, capsysbinary, tail, expected):
    for task in range(5):
        node.add_task(b"x" * 300 + b"\n%d\n" % task)
    show_logs(node, monkeypatch, tail)
    assert capsysbinary.readouterr().out == b"".join(expected % task for task in range(5))
    assert node.addresses == ["batch"]


def test_large_and_missing_outputs_do_not_disturb_the_others(node, monkeypatch, capsysbinary):
    outputs = b"a", bytes(MAX_ITEM_BYTES + 1), b"", b"c"
    for output in outputs:
        node.add_task(output)
    (node.root / "work102/out").unlink()
    with pytest.raises(CommandError, match=r"tasks 100_\[2\]"):
        show_logs(node, monkeypatch)
    assert capsysbinary.readouterr().out == b"".join(outputs) and node.addresses == ["batch", "output"]


def test_node_without_batches_is_asked_for_each_task(node, monkeypatch, capsysbinary):
    monkeypatch.setattr(read_ahead, "FIRST_WINDOW", 2)
    node.refusal = errno.ENOENT
    for task in range(5):
        node.add_task(b"%d" % task)
    show_logs(node, monkeypatch)
    assert capsysbinary.readouterr().out == b"01234" and node.addresses == ["batch", *["output"] * 5]


def test_batch_that_hangs_does_not_make_its_node_count_as_off(node, monkeypatch, capsysbinary):
    def serve(record):
        is_hung = record.address.endswith("batch") and b"output" in record.data
        return RpcError(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR) if is_hung else Node.serve_client(node, record)

    monkeypatch.setattr(read_ahead, "find_holders", lambda *_: Holders())
    node.serve_client = serve
    for task in range(3):
        node.add_task(b"%d" % task)
    show_logs(node, monkeypatch)
    assert capsysbinary.readouterr().out == b"012"


def test_python_reads_ahead_only_in_order_and_not_for_a_task_that_has_run_again(node):
    for _ in range(5):
        node.add_task()
    outputs = SiblingOutputs(node.controller, "stdout")

    def is_read_ahead(job, position):
        return outputs.prepare(job, position, lambda count: node.tasks[position:][:count]) is not None

    again = msgspec.structs.replace(node.tasks[3], restart_cnt=1)
    reads = [(node.tasks[0], 1), (node.tasks[1], 2), (node.tasks[4], 5), (again, 4)]
    assert [is_read_ahead(*read) for read in reads] == [False, True, True, False]
    assert node.addresses == ["batch"]


def download(node, text, destination):
    notices = []
    copier = Copier(notices.append, lambda totals: None)
    guard = EditGuard(FetchedFiles(node.root / "fetched.db", notices.append), is_forced=True)
    directories = prepare_downloads(node.tasks, text, destination, node.controller, None)
    for job, directory in zip(node.tasks, directories, strict=True):
        try:
            directory.download(text, task_destination(destination, job), copier, guard, is_directory=True)
        except CommandError as error:
            notices.append(str(error))
    return notices


def test_file_of_each_task_takes_one_request(node):
    for task in range(3):
        node.add_task(b"%d" % task)
    (node.root / "work101/out").unlink()
    for _ in range(2):
        assert download(node, "o*", "all") == [f"job 100_1 has no o* in {node.root}/work101 on n1"]
    files = {str(path.relative_to(node.root)): path.read_bytes() for path in node.root.glob("all/*/*")}
    assert files == {"all/100_0/out": b"0", "all/100_2/out": b"2"} and node.addresses == ["batch"] * 2


def test_file_that_is_read_ahead_does_not_replace_itself(node):
    node.add_task()
    (path := node.root / "work100/100_0/log").parent.mkdir()
    path.write_text("growing")
    inode = path.stat().st_ino
    assert download(node, "100_0/log", "work100") == ["n1: the source and the destination are the same file"]
    assert path.stat().st_ino == inode and os.listdir(path.parent) == ["log"]  # noqa: PTH208

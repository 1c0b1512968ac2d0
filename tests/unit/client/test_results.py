"""The table of `flurm results`, its CSV form, and the node's part in reading the files."""

import errno
import os
import tempfile

import pytest

from flurm.client.errors import CommandError
from flurm.client.sweeps.metrics import Metrics, parse_metrics
from flurm.client.sweeps.parameters import Sweep, parse_grid
from flurm.client.sweeps.results import build_table
from flurm.node import job_directory
from flurm.node.daemon.job_files import read_many
from flurm.node.small_files import read_small_files
from flurm.util.safe_csv import format_csv
from protocol.auth.identity import Identity
from protocol.constants import JobState
from protocol.extensions import TO_NODE, decode_request, encode_request
from protocol.job_files import MAX_FILE_BYTES, NO_DIRECTORY, ReadJobFiles
from protocol.messages import JobInfo


def table_of(*files):
    """Return the table of a sweep with a finished task for each file, and two pending tasks."""
    count = len(files)
    records = [JobInfo(job_id=7, array_job_id=7, array_task_str=f"{count + 1}-{count + 2}")]
    records += [
        JobInfo(job_id=8 + n, array_job_id=7, array_task_id=n + 1, job_state=JobState.COMPLETE) for n in range(count)
    ]
    sweep = Sweep([parse_grid("lr=" + ",".join(f"1e-{n + 1}" for n in range(count + 2)))])
    return build_table(records, sweep, {8 + n: parse_metrics(data) for n, data in enumerate(files)})


def test_table_has_a_row_for_each_task():
    table = table_of(b'{"lr": 2, "val": {"acc": 0.5}, "curve": [1]}', b'{"loss": ')
    assert [table.columns, *map(table.cells, table.tasks)] == [
        ["task", "lr", "state", "metrics.lr", "val.acc", "note"],
        ["7_1", "1e-1", "COMPLETED", 2, 0.5, ""],
        ["7_2", "1e-2", "COMPLETED", None, None, "metrics.json is not valid JSON"],
        ["7_3", "1e-3", "PENDING", None, None, ""],
        ["7_4", "1e-4", "PENDING", None, None, ""],
    ]


@pytest.mark.parametrize(
    ("column", "descending", "order"), [("loss", False, "31245"), ("LOSS", True, "13245"), ("lr", False, "54321")]
)
def test_numbers_sort_before_diverged_and_missing_values(column, descending, order):
    table = table_of(b'{"loss": 10}', b'{"loss": NaN}', b'{"loss": 9.5}').sorted_by(column, descending=descending)
    assert "".join(row.task[-1] for row in table.tasks) == order


def test_unknown_sort_column_is_an_error_once_a_task_has_reported():
    assert len(table_of().sorted_by("loss").tasks) == 2
    with pytest.raises(CommandError, match="the columns are task, lr, state, acc, note"):
        table_of(b'{"acc": 1}').sorted_by("loss")


@pytest.mark.parametrize("data", [b"", b"[1]", b"\xff", b"[" * 100_000], ids=range(4))
def test_broken_file_is_noted(data):
    assert parse_metrics(data) in [
        Metrics({}, f"metrics.json is not {what}") for what in ("valid JSON", "a JSON object")
    ]


def test_csv_has_no_formulas():
    rows = [["=1+1", " @x", "-a", "a;+b", "x\r=1"], [-1.5, "-1e-3", None, "a,b", "a-b"]]
    assert format_csv(rows) == """'=1+1,' @x,'-a,a;'+b,"x\r'=1"\n-1.5,-1e-3,,"a,b",a-b\n"""


class Node:
    """A spool with job directories, whose files are read in this process."""

    def __init__(self, root):
        self.root, self.names, self.readers = root, [], []
        (root / job_directory.RECORDS_DIR).mkdir()

    def add(self, data=None, uid=1001, user="alice"):
        self.names.append(name := f"job-7_{len(self.names)}-abcdef")
        (self.root / name).mkdir()
        job_directory.save(self.root, {"uid": uid, "user": user, "path": str(self.root / name)})
        if data is not None:
            (self.root / name / "m").write_bytes(data)
        return self.root / name / "m"

    def read(self, caller):
        files = read_many(ReadJobFiles(self.names, "m"), self.root, caller, self._run)
        return [file.error or file.data for file in files]

    def _run(self, operation, block):
        self.readers.append(operation["uid"])
        with tempfile.TemporaryFile(buffering=0) as file:
            file.write(block)
            read_small_files(operation, file.fileno())
            file.seek(len(block))
            return 0, file.read()


ALICE = Identity(1001, 1001, name="alice")


def test_node_reads_all_files_in_one_process(tmp_path):
    node = Node(tmp_path)
    node.add(b"a")
    node.add()
    node.add(bytes(MAX_FILE_BYTES + 1))
    os.mkfifo(node.add())
    assert (node.read(ALICE), node.readers) == ([b"a", errno.ENOENT, errno.EFBIG, errno.EINVAL], [1001])


def test_node_reads_nothing_of_another_user(tmp_path):
    node = Node(tmp_path)
    node.add(b"bob's", 1002, "bob")
    node.add(b"of an earlier user with this uid", 1001, "carol")
    node.add(b"a")
    assert (node.read(ALICE), node.readers) == ([NO_DIRECTORY, NO_DIRECTORY, b"a"], [1001])


def test_reply_ends_after_a_page(tmp_path):
    node = Node(tmp_path)
    for _ in range(6):
        node.add(bytes(MAX_FILE_BYTES))
    assert len(node.read(ALICE)) == 3


def test_request_names_only_job_directories():
    row = TO_NODE["/dev/null/flurm-gather"]
    assert decode_request(row, encode_request(ReadJobFiles(["../outputs/7"], "m"))) is None

"""Tests of reading a job's output from fake nodes, as its runs come and go."""

import errno
import os
import time

import pytest
from msgspec.structs import replace

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.output import client_sources, reader, tail
from flurm.client.output.parts import Part
from flurm.client.output.reader import OutputReader
from flurm.client.output.sources import NODE_UNREACHABLE, Chunk, OutputFile, Sources
from flurm.client.steps.node_client import NodeClient
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.slurm.run_records import JobRuns
from flurm.trees.messages import encode, split
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobState, OpenMode
from protocol.errno import Errno
from protocol.extensions import TO_NODE, CopiedOutput, decode_request, find_extension
from protocol.job_copies import Holder, Holders, OutputChunk, OutputHeader
from protocol.job_output import CHUNK_BYTES
from protocol.messages import ForwardData, JobDescription, JobInfo


class FakeCluster:
    """A job, its records, and the output file that each node serves."""

    def __init__(self, directory):
        self.job = JobInfo(
            job_id=7, batch_flag=1, job_state=JobState.RUNNING, batch_host="n0", array_task_id=NO_VAL,
            work_dir=str(directory), std_out="out", user_id=os.geteuid(),
        )  # fmt: skip
        self.runs, self.messages, self.requests = (), [], []
        self.recorded = {}
        self.files = {}
        """By node: the content, None before the run has opened the file, or an error number."""
        self.holders, self.copies = Holders(), {}
        """The copies are the content by the node whose file it is."""
        self.controller = ControllerClient([], NoneSigner(0, 0, "here"))

    def start_run(self, host, start):
        """End the current run and begin another, whose node reports the file size `start`."""
        ended = JobRun(self.job.restart_cnt, RunCause.EXIT, 0, 0, (self.job.batch_host,), stdout_end=start)
        self.runs += (ended,)
        self.job = replace(self.job, restart_cnt=self.job.restart_cnt + 1, batch_host=host)

    def serve(self, node, message):
        self.requests.append(request := decode_request(find_extension(TO_NODE, message), message))
        if isinstance(request, CopiedOutput):
            content, offset = self.copies[request.origin], split(request.data)["offset"] or 0
            header = OutputHeader(
                7, request.origin, "stdout", "alice", "", 9, "out", 0, len(content), False, time.time()
            )
            return ForwardData(data=encode(OutputChunk(header, content[offset:])))
        if isinstance(content := self.files[node], int):
            return RpcError(content)
        if content is None:
            return ForwardData("out")
        if request.for_status:
            return ForwardData("out", data=b"%d %d" % (hash(content), len(content)))
        return ForwardData("out", data=content[request.offset : request.offset + CHUNK_BYTES])

    def fetch_runs(self, job):
        return JobRuns(job_id=job.job_id, user_id=job.user_id, group_id=0, runs=self.runs, **self.recorded)

    def open(self, tail=None):
        self.reader = OutputReader(
            self.controller, ["stdout"], tail=tail, follows=True, log=self.messages.append,
            announce=self.messages.append, fetch_latest=lambda _: self.job, fetch_runs=self.fetch_runs,
        )  # fmt: skip

    def poll(self, job=None, **files):
        """Change the files, and return the new output."""
        self.files |= files
        return b"".join(chunk for _, chunk in self.reader.read_new(job or self.job, is_last=False))


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    cluster = FakeCluster(tmp_path)
    monkeypatch.setattr(NodeClient, "request", lambda _, node, kind, message: cluster.serve(node, message))
    monkeypatch.setattr(client_sources, "find_holders", lambda controller, node: cluster.holders)
    monkeypatch.setattr(reader, "describe_unreachable", lambda controller, node: node)
    cluster.open()
    return cluster


def test_runs_that_overtake_the_polls_are_printed_once_and_in_order(cluster):
    cluster.start_run("n1", 0)
    outdated = cluster.job
    cluster.start_run("n0", 2)
    cluster.start_run("n1", 2)
    assert cluster.poll(outdated, n0=b"0\n2\n", n1=b"1\n3\n") == b"0\n1\n2\n3\n"
    assert cluster.messages == [
        "run 1 on n0:",
        "run 2 on n1 (run 1 failed):",
        "run 3 on n0 (run 2 failed):",
        "run 4 on n1 (run 3 failed):",
    ]


def read_with_marks(cluster, content):
    """Return the new output of node n0, with the messages where they were given."""
    cluster.files["n0"] = content
    for _, chunk in cluster.reader.read_new(cluster.job, is_last=False):
        cluster.messages.append(chunk)
    return cluster.messages


@pytest.mark.parametrize(("tail", "start"), [(None, 0), (1, 3)])
def test_retries_in_one_file_are_marked_where_they_begin(cluster, tail, start):
    cluster.open(tail)
    for offset in (2, 4, 6):
        cluster.start_run("n0", offset)
    marks = [f"run {run + 1} on n0 (run {run} failed):" for run in (1, 2, 3)]
    assert read_with_marks(cluster, b"a\nb\nc\n") == [b"a\n", marks[0], b"b\n", marks[1], b"c\n", marks[2]][start:]


def test_followed_retry_is_marked_once_after_the_rest_of_the_earlier_run(cluster):
    read_with_marks(cluster, b"a\n")
    cluster.start_run("n0", 4)
    read_with_marks(cluster, b"a\nb\n")
    assert read_with_marks(cluster, b"a\nb\nc\n") == [b"a\n", b"b\n", "run 2 on n0 (run 1 failed):", b"c\n"]


def test_appended_output_is_returned_exactly_once(cluster, tmp_path):
    (tmp_path / "out").write_bytes(old := b"old\n" * 100)
    cluster.reader.skip_existing_content(
        JobDescription(work_dir=str(tmp_path), std_out="out", open_mode=OpenMode.APPEND)
    )
    polls = (None, 0), (old + b"a", 0), (None, 1), (old + b"ab", 1), (b"another disk", 2)
    outputs = []
    for content, run in polls:
        cluster.job = replace(cluster.job, restart_cnt=run)
        outputs.append(cluster.poll(n0=content))
    assert outputs == [b"", b"a", b"", b"b", b"another disk"]


def test_first_run_that_appends_is_read_from_its_recorded_start(cluster, tmp_path):
    (tmp_path / "out").write_bytes(b"a file that the node does not share")
    cluster.reader.skip_existing_content(
        JobDescription(work_dir=str(tmp_path), std_out="out", open_mode=OpenMode.APPEND)
    )
    cluster.job = replace(cluster.job, start_time=int(time.time()))
    cluster.recorded = {"awaits_output_start": True}
    assert cluster.poll(n0=b"old\nnew\n") == b""
    cluster.recorded = {"output_start": (4, 4)}
    assert cluster.poll() == b"new\n"


def test_run_that_truncates_the_file_is_printed_even_if_it_repeats_the_earlier_output(cluster):
    assert cluster.poll(n0=b"same\n") == b"same\n"
    cluster.start_run("n0", 0)
    assert cluster.poll() == b"same\n"


@pytest.mark.parametrize("rewritten", [b"new\n", b"new\n" * 1000])
def test_file_that_the_script_truncates_is_read_again(cluster, rewritten):
    cluster.poll(n0=b"old\n" * 500)
    assert cluster.poll(n0=rewritten) == rewritten


def test_lagging_local_file_is_not_taken_for_a_truncation(cluster, tmp_path):
    (tmp_path / "out").write_bytes(b"a")
    outputs = [cluster.poll(n0=content) for content in (b"abc", NODE_UNREACHABLE, b"abcd")]
    assert outputs == [b"abc", b"", b"d"]


def test_follower_continues_in_the_copy_when_the_node_is_lost(cluster):
    cluster.holders, cluster.copies = Holders([Holder("n1", "", 0, True)]), {"n0": b"a"}
    outputs = [cluster.poll(n0=b"ab"), cluster.poll(n0=NODE_UNREACHABLE)]
    cluster.copies["n0"] = b"abc"
    assert [*outputs, cluster.poll(), cluster.poll(n0=b"abcd")] == [b"ab", b"", b"c", b"d"]
    assert any("this was the copy on n1, made" in text for text in cluster.messages)


def test_runs_on_two_lost_nodes_are_both_read_from_their_copies(cluster):
    cluster.holders, cluster.copies = Holders([Holder("n2", "", 0, True)], False), {"n0": b"first\n", "n1": b"next\n"}
    cluster.start_run("n1", 0)
    assert cluster.poll(n0=NODE_UNREACHABLE, n1=NODE_UNREACHABLE) == b"first\nnext\n"


def test_deleted_output_is_not_read_from_the_copy(cluster):
    cluster.holders, cluster.copies = Holders([Holder("n1", "", 0, True)]), {"n0": b"deleted"}
    assert cluster.poll(n0=errno.ENOENT) == b""


def test_local_file_of_an_earlier_job_is_not_read_before_the_run_has_created_its_own(cluster, tmp_path):
    (tmp_path / "out").write_bytes(b"an earlier job")
    assert cluster.poll(n0=errno.ENOENT) == b""


def test_unreadable_earlier_run_is_reported_and_the_others_are_printed(cluster, tmp_path):
    cluster.start_run("n1", 0)
    assert cluster.poll(n0=errno.EACCES, n1=b"second\n") == b"second\n"
    assert f"cannot read {tmp_path}/out, the output of run 1, from node n0" in cluster.messages


def test_tail_of_a_large_file_takes_three_requests(cluster):
    cluster.open(tail=2)
    assert cluster.poll(n0=b"early\n" * 3_000_000 + b"a\nb\n") == b"a\nb\n"
    assert len(cluster.requests) == 3


class FakeSource:
    """A source that has `content`."""

    def __init__(self, content):
        self.content = content

    def read(self, part, offset):
        return Chunk(self.content[offset : offset + tail.CHUNK_BYTES], part.path)


PART = Part(JobRuns(job_id=7, user_id=0, group_id=0, runs=()), "stdout", 0, "n0")


def test_next_source_is_read_when_the_node_fails():
    file = Sources(lambda *_: NODE_UNREACHABLE, FakeSource(b"copy")).open(PART)
    assert (file.read(0).data, [failure.node for failure in file.failures]) == (b"copy", ["n0"])


@pytest.mark.parametrize("content", [b"a\nbb\n\nccc\n", b"a\nbb", b"\n\n", b"abcdefgh"])
@pytest.mark.parametrize("count", range(6))
def test_last_lines_are_those_of_tail(content, count, monkeypatch):
    monkeypatch.setattr(tail, "CHUNK_BYTES", 3)
    file, lines = b"earlier\n" + content + b"later\n", content.splitlines(keepends=True)
    start, lacking = tail.find_last_lines(OutputFile(PART, [FakeSource(file)]), 8, 8 + len(content), count)
    assert file[start : 8 + len(content)] == b"".join(lines[max(0, len(lines) - count) :])
    assert lacking == max(0, count - len(lines))


@pytest.mark.parametrize("missing", [errno.ENOENT, Errno.ESLURM_INVALID_JOB_ID])
def test_single_read_waits_for_the_file_of_a_run_that_has_just_started(cluster, monkeypatch, missing):
    cluster.job.start_time, cluster.files = int(time.time()), {"n0": missing}
    monkeypatch.setattr(reader.time, "sleep", lambda _: cluster.files.update(n0=b"first\n"))
    assert list(cluster.reader.read_new(cluster.job, is_last=True)) == [("stdout", b"first\n")]


def test_wait_for_the_file_ends_with_the_job(cluster):
    running = replace(cluster.job, start_time=int(time.time()))
    cluster.job, cluster.files = replace(running, job_state=JobState.FAILED), {"n0": errno.ENOENT}
    with pytest.raises(CommandError, match="cannot read"):
        list(cluster.reader.read_new(running, is_last=True))

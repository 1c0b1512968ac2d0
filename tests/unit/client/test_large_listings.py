"""Listings that are decoded as they are read, reduced to the attributes in use, and formatted by column."""

import io
import json
import random
import sys
import tracemalloc

import msgspec
import pytest

from flurm.client.connection import VERSION
from flurm.client.errors import CommandError
from flurm.client.format_strings import render
from flurm.client.job_stream import stream_jobs
from flurm.client.squeue import command as squeue
from flurm.client.squeue.fields import JOB_FIELDS_BY_LETTER, JOB_FIELDS_BY_NAME, JOB_SORT_KEYS, FormatContext
from flurm.net import rpc
from flurm.rest import responses
from flurm.util.batches import map_distinct
from protocol.codec import encode_body
from protocol.constants import INFINITE, NO_VAL, HeaderFlag, MessageType
from protocol.frame import Frame, FrameReader, encode_frame
from protocol.layout import iter_fields
from protocol.messages import JobInfo, JobInfoRequest, JobInfoResponse, JobResources
from protocol.schema import string
from tests.support.client.fake_controllers import RecordingController

NOW_S = 1_800_000_000
CHOICES = {
    "job_state": (0, 0, 1, 2, 3, 5, 0x8003), "array_job_id": (0, 7), "array_task_id": (NO_VAL, 3),
    "array_task_str": (None, None, "0xF0"), "array_max_tasks": (0, 2), "het_job_id": (0, 9), "user_id": (0, 4242),
    "start_time": (0, NOW_S - 60, NOW_S + 60), "end_time": (0, NOW_S + 90), "suspend_time": (0, NOW_S - 9),
    "time_limit": (5, INFINITE), "nodes": (None, "n[1-2]"), "req_nodes": (None, "n[1-3]"), "max_nodes": (0, 2),
    "partition": ("a", "a,b"), "name": ("x", "a/long name"), "state_desc": (None, "why"), "priority": (0, 5),
    "batch_flag": (0, 1), "std_out": (None, "out"), "tres_per_task": (None, "gres:gpu:1"), "max_cpus": (0, 4),
}  # fmt: skip


def varied_jobs(count):
    choose = random.Random(1).choice
    return [JobInfo(job_id=n + 1, **{name: choose(values) for name, values in CHOICES.items()}) for n in range(count)]


class ListingController(RecordingController):
    """A fake controller whose reply is decoded as one from a socket is. `missing` bytes are cut off its body."""

    def __init__(self, jobs, missing=0):
        super().__init__()
        body = encode_body(MessageType.RESPONSE_JOB_INFO, JobInfoResponse(len(jobs), jobs=jobs), VERSION)
        frame = Frame(MessageType.RESPONSE_JOB_INFO, VERSION, int(HeaderFlag.NO_AUTH_CRED), body[: len(body) - missing])
        self.reply = encode_frame(frame)[4:]

    def request(self, msg_type, record=None, **_):
        return rpc.decode_response(self.reply, self.addresses[0]).body


class Watched:
    """A job that adds the name of each attribute that is read to `names`."""

    def __init__(self, record, names, prefix=""):
        self._record, self._names, self._prefix = record, names, prefix

    def __getattr__(self, name):
        if isinstance(value := getattr(self._record, name), msgspec.Struct):
            return Watched(value, self._names, f"{name}.")
        self._names.add(self._prefix + name)
        return value


def test_every_column_declares_what_it_reads():
    jobs, view = varied_jobs(60), FormatContext(NOW_S)
    functions = [(field, field.text) for field in (*JOB_FIELDS_BY_NAME.values(), *JOB_FIELDS_BY_LETTER.values())]
    for field, function in functions + [(JOB_FIELDS_BY_LETTER[letter], key) for letter, key in JOB_SORT_KEYS.items()]:
        names = set()
        for job in jobs:
            function(Watched(job, names), view)
        assert names <= set(field.reads), field.header


@pytest.mark.parametrize("is_for_terminal", [False, True])
@pytest.mark.parametrize(
    "line",
    [
        "-t all", "--start", "-r -P -S -L,z,cluster", "-t all -o %all", "-j 1,7_4,9+0", "--notme -u 4242 -p b",
        "-n x", "-A a", "-q q", "-R r", "-L l", "--running-over 0", "--expand-patterns -O stdout",
    ],
)  # fmt: skip
def test_reduced_records_give_the_listing_of_whole_ones(line, is_for_terminal, capsys, monkeypatch):
    monkeypatch.setattr("time.time", lambda: NOW_S)
    controller, options = (
        ListingController(varied_jobs(60)),
        dict.fromkeys(("is_for_terminal", "in_plain_words"), is_for_terminal),
    )
    request = msgspec.structs.replace(squeue.parse_request(line.split()), **options)
    whole = controller.request(MessageType.REQUEST_JOB_INFO).jobs
    expected = list(render(*squeue.build_job_table(request, whole, FormatContext(NOW_S))))
    squeue.run(line.split(), lambda: controller, **options)
    assert capsys.readouterr().out.splitlines() == expected


def test_items_that_agree_are_evaluated_once():
    calls, jobs = [], [JobInfo(job_id=number, priority=number % 2) for number in range(10)]
    assert map_distinct(lambda job, add: calls.append(job) or job.priority + add, jobs, ["priority"], 5) == [5, 6] * 5
    assert len(calls) == 2


@pytest.mark.parametrize(("line", "bytes_per_job"), [("", 1000), ("--json", 400)])
def test_memory_grows_by_less_than_a_whole_record_per_job(line, bytes_per_job, monkeypatch):
    def measure_peak(count):
        controller = ListingController([JobInfo(job_id=n + 1, array_task_id=NO_VAL) for n in range(count)])
        tracemalloc.start()
        try:
            squeue.run(line.split(), lambda: controller)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    with open("/dev/null", "w") as null:
        monkeypatch.setattr(sys, "stdout", null)
        measure_peak(1)
        assert measure_peak(800) - measure_peak(400) < 400 * bytes_per_job


@pytest.mark.parametrize("line", ["", "--json", "--json=v0.0.44"])
def test_truncated_listing_is_an_error(line):
    with pytest.raises(CommandError, match="slurm_load_jobs error"):
        squeue.run(line.split(), lambda: ListingController(varied_jobs(3), missing=5))


def test_every_string_of_a_streamed_job_is_escaped_on_a_terminal(monkeypatch):
    texts = [{field.name: "\x1b"} for field in iter_fields(JobInfo.WIRE) if field.type is string]
    others = [{"gres_detail_str": ["\x1b"]}, {"job_resrcs": JobResources(nhosts=0, nodes="\x1b")}]
    controller = ListingController([JobInfo(**fields) for fields in texts + others])
    monkeypatch.setattr(controller, "_escapes_responses", lambda: True)
    jobs = list(stream_jobs(controller, MessageType.REQUEST_JOB_INFO, JobInfoRequest()))
    assert "\\x1b" not in repr(jobs) and jobs[-1].job_resrcs.nodes == "?"


def test_listing_is_a_list_again_after_a_streamed_one():
    controller = ListingController(varied_jobs(2))
    stream_jobs(controller, MessageType.REQUEST_JOB_INFO, JobInfoRequest())
    assert len(controller.request(MessageType.REQUEST_JOB_INFO).jobs) == 2


@pytest.mark.parametrize("chunks", [[], [[{"a": []}]], [[1, {"b": "\n"}], [[2]]]])
def test_streamed_json_is_indented_like_a_whole_document(chunks):
    document = {"jobs": [item for chunk in chunks for item in chunk], "meta": {"a": [1], "b": {}}, "count": 3}
    streamed = responses.stream_indented_json((document | {"jobs": iter(chunks)}).items())
    assert b"".join(streamed).decode() == json.dumps(document, indent=2) + "\n"


@pytest.mark.parametrize("missing", [0, 1])
def test_large_frame_is_read_up_to_its_end(missing):
    content = random.Random(1).randbytes(3 << 20)
    stream = io.BytesIO((len(content).to_bytes(4) + content + b"\0\0\0\1x")[: -6 * missing or None])
    reader = FrameReader()
    assert [reader.read_frame(stream.read) for _ in range(2)] == ([None, None] if missing else [content, b"x"])

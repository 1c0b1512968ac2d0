"""`flurm clean`, with nodes whose spools and job directories are on this host."""

import contextlib
import errno
import json
import os
import threading
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from flurm.bridge.requests import ServedBy
from flurm.cli.jobs import clean
from flurm.client import job_monitor, named_jobs
from flurm.client.cp.node_files import NodeFiles, NodeOffError, NoDirectoryError
from flurm.client.history import recent
from flurm.config.records import Config
from flurm.controller.rpc.routing import route_for
from flurm.node import directory_cleanup as file_work
from flurm.node import job_directory, user_file_ops
from flurm.node.daemon import directory_cleanup
from flurm.node.daemon import requests as node_requests
from flurm.node.daemon.allocation_check import JobPhase, list_job_phases
from flurm.node.daemon.directory_cleanup import Cleaner
from flurm.portable.files import open_anonymous_file
from protocol.auth.identity import Identity
from protocol.constants import JobState, JobStateFlag
from protocol.directory_cleanup import Reply, Request
from protocol.messages import ForwardData
from protocol.messages.job_info import JobStateInfo, JobStateResponse
from tests.support.code_snapshots import write_tree
from tests.support.core.world import World

ALICE, BOB, DAY_S = 1001, 1002, 86400


class Lab:
    def __init__(self, root):
        self.root, self.phases, self.active_ids, self.faults, self.acted_as = root, {}, set(), {}, set()
        self.listed_phases = {}

    def add(self, job, node="n1", *, uid=ALICE, job_id=None, days=None, home=None, token="abcdef"):
        """Create a job's directory, and the record that release 0.3.0 also wrote."""
        path = write_tree(self.root / (home or node) / f"job-{job}-{token}", {"out/model": os.urandom(100_000)})
        ended_s = None if days is None else time.time() - days * DAY_S
        record = {
            "uid": uid,
            "gid": uid,
            "gids": [],
            "job_id": job_id or int(job),
            "path": str(path),
            "ended_s": ended_s,
        }
        write_tree(self.root / node / "directories", {path.name: json.dumps(record)})
        return path

    def cleaner(self, node, uid):
        caller = Identity(uid, uid)
        return Cleaner(
            self.root / node, uid, self.active_ids, self._query_phase, self._list_phases, self._run_as_user, caller
        )

    def _query_phase(self, job_id):
        return self.phases.get(job_id, JobPhase.FINISHED)

    def _list_phases(self, job_ids):
        return {job_id: phase for job_id in job_ids if (phase := self.listed_phases.get(job_id))}

    def _run_as_user(self, request, block):
        self.acted_as.add(request["uid"])
        with open_anonymous_file() as file:
            file.write(block)
            user_file_ops._OPERATIONS[request["do"]](request, file.fileno())
            file.seek(len(block))
            return 0, file.read()

    def ask(self, end, request):
        if end.node in self.faults:
            raise self.faults[end.node]
        return Reply() if request.data.for_copies else self.cleaner(end.node, request.uid).answer(request.data)

    def clean(self, line=""):
        result = CliRunner().invoke(clean.command, line.split(), standalone_mode=False)
        self.status, self.notices, self.error = result.return_value, result.stderr, result.exception
        return result.stdout

    def jobs(self, line=""):
        return [(row["job"], *row["nodes"]) for row in json.loads(self.clean(f"--json {line}"))]


@pytest.fixture
def lab(tmp_path, monkeypatch):
    lab = Lab(tmp_path)
    controller = SimpleNamespace(uid=ALICE, session=None, is_remote_login=False)
    monkeypatch.setattr(clean.job_commands, "connect", lambda _: contextlib.nullcontext(controller))
    monkeypatch.setattr(directory_cleanup, "describe_local_user", lambda uid: None)
    monkeypatch.setattr(clean, "load_nodes", lambda _: [SimpleNamespace(name=name) for name in ("n1", "n2")])
    monkeypatch.setattr(clean, "find_dependents", lambda controller, uid: {})
    monkeypatch.setattr(job_monitor, "fetch_all_jobs", lambda *_: [])
    monkeypatch.setattr(named_jobs, "_search_queue", lambda *_: {})
    monkeypatch.setattr(recent, "search_jobs", lambda *_, **__: [])
    monkeypatch.setattr(NodeFiles, "ask", lambda end, request: lab.ask(end, request))
    return lab


@pytest.mark.parametrize("variable", ["", "UV_CACHE_DIR"])
def test_cache_of_uv_is_measured_as_its_user_also_without_directories(lab, monkeypatch, variable):
    monkeypatch.setattr(directory_cleanup, "describe_local_user", lambda uid: {"uid": uid, "home": str(lab.root)})
    for name in ("UV_CACHE_DIR", "XDG_CACHE_HOME"):
        monkeypatch.delenv(name, raising=False)
    cache = write_tree(lab.root / ("scratch" if variable else ".cache/uv"), {"wheel": os.urandom(3 << 20)})
    if variable:
        monkeypatch.setenv(variable, str(cache))
    lab.clean()
    assert f"n[1-2] has 3 MiB; `flurm run --no-sync -w n1 uv cache clean --cache-dir={cache}`" in lab.notices
    assert lab.acted_as == {ALICE}


def test_directories_do_not_expire_by_default():
    assert Config().job_directory_days == 0


def test_listing_has_the_users_directories_on_all_nodes_and_deletes_nothing(lab):
    paths = [lab.add(10), lab.add(9, "n2"), lab.add(10, "n2"), lab.add(11, uid=BOB)]
    lab.phases[9] = JobPhase.ACTIVE
    assert lab.jobs() == [("9", "n2"), ("10", "n1"), ("10", "n2")] and lab.status == 0
    assert "not yet" in lab.clean().splitlines()[1] and "found 3 directories" in lab.notices
    assert all(path.exists() for path in paths) and lab.acted_as == {ALICE}


def test_listing_asks_for_all_jobs_at_once_and_deletion_asks_again(lab):
    path = lab.add(1)
    lab.listed_phases[1], lab.phases[1] = JobPhase.FINISHED, None
    cleaner = lab.cleaner("n1", ALICE)
    assert cleaner.answer(Request()).directories[0].ended_s is not None
    lab.listed_phases[1] = JobPhase.ACTIVE
    assert cleaner.answer(Request(delete=[path.name])).directories[0].error == "the job has not finished"
    assert path.exists()


def test_only_the_leader_answers_for_the_phases_of_many_jobs():
    job, sent = (world := World()).submit(), []
    controllers = SimpleNamespace(
        is_slurmctld=False, call=lambda *args: sent.extend(args) or SimpleNamespace(body=None)
    )
    list_job_phases([job], SimpleNamespace(env=SimpleNamespace(controllers=controllers)))
    assert route_for(*sent, world.cluster, is_stale=False) is ServedBy.CONFIRMED_LEADER


def test_phases_of_many_jobs_take_one_request():
    states = {1: JobState.PENDING, 2: JobState.SUSPENDED, 3: JobState.FAILED | JobStateFlag.COMPLETING}
    replies = [JobStateResponse([JobStateInfo(job_id, state=state) for job_id, state in states.items()])]
    controllers = SimpleNamespace(is_slurmctld=False, call=lambda *_: SimpleNamespace(body=replies.pop()))
    phases = list_job_phases([1, 2, 3, 4], SimpleNamespace(env=SimpleNamespace(controllers=controllers)))
    assert phases == {1: JobPhase.ACTIVE, 2: JobPhase.ACTIVE, 3: JobPhase.FINISHED, 4: JobPhase.PURGED}


def test_size_counts_a_hard_link_once_and_follows_no_symbolic_link(lab):
    path = lab.add(1)
    (path / "again").hardlink_to(path / "out/model")
    (path / "data").symlink_to(lab.add(2, uid=BOB))
    assert 100_000 <= json.loads(lab.clean("--json"))[0]["size"] < 150_000


def test_named_job_is_deleted_on_all_of_its_nodes(lab):
    paths = [lab.add(1), lab.add(1, "n2"), lab.add(12)]
    assert lab.jobs("1") == [("1", "n1"), ("1", "n2")] and lab.status == 0
    assert [path.exists() for path in paths] == [False, False, True]
    assert job_directory.list_records(lab.root / "n1") == ["job-12-abcdef"]


@pytest.mark.parametrize(("name", "tasks"), [("5", [1, 2, 3]), ("5_2", [2]), ("5_[2-3]", [2, 3]), ("6", [1])])
def test_array_or_some_of_its_tasks_can_be_named(lab, name, tasks):
    for task, job_id in ((1, 6), (2, 7), (3, 5)):
        lab.add(f"5_{task}", job_id=job_id)
    assert lab.jobs(name) == [(f"5_{task}", "n1") for task in tasks]


def test_naming_a_job_does_not_measure_the_others(lab, monkeypatch):
    path, measured = lab.add(1), []
    lab.add(12)
    monkeypatch.setattr(file_work, "_measure", lambda path, result: measured.append(path))
    lab.clean("--dry-run 1")
    assert measured == [str(path)]


def test_age_selects_only_jobs_that_ended_so_long_ago_for_all_their_nodes(lab):
    paths = [lab.add(1, days=31), lab.add(2, days=29), lab.add(3), lab.add(4, days=31), lab.add(4, "n2", days=1)]
    assert lab.jobs("--older-than 30d --dry-run") == [("1", "n1")] and paths[0].exists()
    assert lab.jobs("--older-than 30d 2") == []
    assert lab.jobs("--older-than 30d") == [("1", "n1")]
    assert [path.exists() for path in paths] == [False, True, True, True, True]


@pytest.mark.parametrize("obstacle", ["is pending again", "still has processes", "no controller answers"])
def test_directory_of_an_unfinished_job_is_never_deleted(lab, obstacle):
    path = lab.add(1, days=40)
    if obstacle == "still has processes":
        lab.active_ids.add(1)
    else:
        lab.phases[1] = JobPhase.ACTIVE if obstacle == "is pending again" else None
    assert lab.jobs("--older-than 0s") == []
    assert lab.jobs("1") == [] and lab.status == 1
    reply = lab.cleaner("n1", ALICE).answer(Request(delete=[path.name]))
    assert (reply.error or reply.directories[0].error) and (path / "out/model").exists()


def test_node_deletes_only_what_it_has_recorded_for_that_user(lab):
    paths = [lab.add(1, uid=BOB), lab.add(2, "n2"), lab.add(3)]
    names = [paths[0].name, "../../n2/directories/job-2-abcdef", str(paths[1]), "", "\0"]
    lab.cleaner("n1", ALICE).answer(Request(delete=names))
    assert lab.jobs("1") == [] and "found no directory of yours for job 1" in lab.notices
    assert all(path.exists() for path in paths)


@pytest.mark.parametrize(
    "data", [b"", b"[]", b'{"delete": [1]}', b'{"after": "\xff"}', json.dumps({"delete": [""] * 501})], ids=range(5)
)
def test_malformed_request_is_refused(data):
    record = ForwardData(f"/dev/null/flurm-clean/{ALICE}", len(data), data)
    exchange = SimpleNamespace(record=record)
    assert node_requests.serve_request(exchange, None).body.return_code == errno.EINVAL


@pytest.mark.parametrize("line", ["1 2-x", "1 x", "1 --older-than 30", "1 --user 0"])
def test_mistake_deletes_nothing(lab, line):
    path = lab.add(1, days=40)
    lab.clean(line)
    assert lab.error is not None and not isinstance(lab.error, AttributeError | TypeError) and path.exists()


@pytest.mark.parametrize(
    ("fault", "text"),
    [
        (NodeOffError("node n1, which is off"), "left out node n1, which is off"),
        (NoDirectoryError(""), "runs Slurm's slurmd"),
    ],
)
def test_node_that_cannot_be_asked_is_named_and_the_others_are_cleaned(lab, fault, text):
    lab.add(1), lab.add(1, "n2")
    lab.faults["n1"] = fault
    assert lab.jobs("1") == [("1", "n2")] and lab.status == 1 and text in lab.notices


def test_shared_directory_counts_once(lab):
    path = lab.add(1, "n1", home="nfs")
    lab.add(1, "n2", home="nfs")
    assert lab.jobs("1") == [("1", "n1", "n2")] and lab.status == 0 and not path.exists()
    assert job_directory.list_records(lab.root / "n2") == []


def test_reused_job_id_needs_the_directorys_name(lab):
    old, new = lab.add(1, token="000000"), lab.add(1)
    lab.clean("1")
    assert "several jobs have had the ID 1" in str(lab.error) and old.exists() and new.exists()
    assert lab.jobs(new.name) == [("1", "n1")] and old.exists() and not new.exists()


def test_directory_that_its_owner_has_removed_is_not_listed(lab):
    job_directory.remove_tree({"path": str(lab.add(1))}, -1)
    assert lab.jobs() == [] and lab.jobs("--older-than 0s") == [] and lab.status == 0
    assert job_directory.list_records(lab.root / "n1") == []


def test_full_spool_does_not_prevent_a_deletion(lab, monkeypatch):
    def save(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(job_directory, "save", save)
    path = lab.add(1)
    assert lab.jobs("1") == [("1", "n1")] and not path.exists()


def test_directory_that_cannot_be_deleted_is_named_and_stays_listed(lab, monkeypatch):
    path = lab.add(1)
    monkeypatch.setattr(job_directory, "list_mount_points", lambda: {os.fsencode(path.resolve() / "out")})
    assert lab.jobs("1") == [] and lab.status == 1 and "job 1 on n1: a file system is mounted in it" in lab.notices
    assert lab.jobs() == [("1", "n1")]


@pytest.mark.parametrize(("limit", "value"), [("MAX_DIRECTORIES", 2), ("QUERY_TIME_S", -1)])
def test_work_that_exceeds_one_request_continues_in_the_next(lab, monkeypatch, limit, value):
    monkeypatch.setattr(directory_cleanup, limit, value)
    paths = [lab.add(job) for job in range(1, 6)]
    assert len(lab.jobs("--older-than 0s")) == 5 and not any(path.exists() for path in paths)


def test_directory_that_takes_too_long_gets_a_partial_size(lab, monkeypatch):
    def measure(path, result):
        result["size"] = 2048
        release.wait(30)

    release = threading.Event()
    monkeypatch.setattr(file_work, "_measure", measure)
    monkeypatch.setattr(directory_cleanup, "FILE_TIME_S", 0.2)
    lab.add(1)
    try:
        assert "at least" in lab.clean()
    finally:
        release.set()


@pytest.mark.parametrize("age", ["1M", "30m"])
def test_age_that_could_be_minutes_or_months_is_refused(lab, age):
    path = lab.add(1, days=2)
    lab.clean(f"--older-than {age}")
    assert "minutes or months" in str(lab.error) and path.exists()
    lab.clean("--older-than 30min")
    assert not path.exists()


@pytest.mark.parametrize("selection", ["1", "--older-than 1d"])
@pytest.mark.parametrize(("option", "answer", "stays"), [("", "\n", True), ("", "y\n", False), ("--yes", "", False)])
def test_deletion_on_a_terminal_is_shown_and_confirmed_first(lab, monkeypatch, selection, option, answer, stays):
    monkeypatch.setattr(clean, "_is_on_terminal", lambda: True)
    path = lab.add(1, days=2)
    result = CliRunner().invoke(clean.command, f"{option} {selection}".split(), input=answer)
    assert path.exists() == stays
    assert (path.name in result.stderr and "Delete 1 directory" in result.stderr) == (not option)

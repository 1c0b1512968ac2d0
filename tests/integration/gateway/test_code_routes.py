"""Uploads and downloads of code snapshots through a real gateway, and who may make them."""

import contextlib
import getpass
import os
import random
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

import flurm.testing
from flurm.client.batch_submit import build_submission, submit, wrap_command
from flurm.client.connection import client_from_config
from flurm.client.errors import CommandError, RpcError
from flurm.client.sync.download import Download
from flurm.client.sync.upload import confirm_snapshot
from flurm.controller.code_snapshots import repair
from flurm.controller.code_snapshots.replication import Copy
from flurm.jobdir.unpack import unpack
from flurm.net.gateway_client import GatewayClient, GatewayError
from flurm.storage.code_store import CorruptSnapshotError, open_store
from flurm.storage.errors import StorageError
from protocol import code_snapshots as wire
from tests.support.code_snapshots import read_tree, snapshot_of, store_snapshot, upload, write_tree
from tests.support.controller.gateway import controller_with_gateway, diverged, gateway_of
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

OWNER, OTHER = 41001, 41002
FILES = {"train.py": b"print(1)", "lib/empty": b"", "lib/copy": b"print(1)", "caf\udce9 \n": b"x"}


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    limits = {"sync_max_size": 8, "sync_max_files": 20, "sync_quota": 20}
    with controller_with_gateway(tmp_path_factory.mktemp("gateway"), **limits) as running:
        yield running


@pytest.fixture
def gateway(application):
    return gateway_of(application, OWNER)


@pytest.fixture
def stored(tmp_path, gateway):
    snapshot = snapshot_of(tmp_path / "code", FILES)
    upload(gateway, snapshot)
    return snapshot


def unpack_into(directory, gateway, snapshot, run=0):
    unpack(Download(lambda: gateway, snapshot.digest), snapshot.digest, directory, run)
    return read_tree(directory)


def status_of(gateway, method, path, body=None, headers=None):
    with pytest.raises(GatewayError) as error:
        gateway.request(method, path, body, headers)
    return error.value.status


def requests_for(snapshot):
    """Return a request to each route that uses a stored snapshot, with the status if the caller has none."""
    digests = list(snapshot.manifest.chunk_sizes())
    return [
        (("GET", wire.SNAPSHOT_PATH.format(digest=snapshot.digest), None), 404),
        (("POST", wire.COMMIT_PATH.format(digest=snapshot.digest), None), 404),
        (("POST", wire.DOWNLOAD_PATH, msgspec.msgpack.encode(digests)), 404),
        (("POST", wire.UPLOAD_PATH, msgspec.msgpack.encode(list(snapshot.read_chunks(digests)))), 409),
    ]


def test_tree_arrives_with_its_modes_links_and_empty_directories(tmp_path, gateway):
    root = write_tree(tmp_path / "code", FILES | {"large": random.Random(1).randbytes(wire.BATCH_BYTES + 1)})
    (root / "train.py").chmod(0o4755)
    (root / "out").mkdir()
    (root / "lib/link").symlink_to("../train.py")
    upload(gateway, snapshot := snapshot_of(root, {}))
    with ThreadPoolExecutor(3) as tasks:
        results = tasks.map(lambda _: unpack_into(tmp_path / "job", gateway, snapshot), range(3))
    assert list(results) == [read_tree(root)] * 3
    assert [(tmp_path / "job" / name).stat().st_mode & 0o7100 for name in ("train.py", "large")] == [0o100, 0]
    assert (tmp_path / "job").stat().st_mode & 0o077 == 0
    assert (tmp_path / "job/out").is_dir() and str((tmp_path / "job/lib/link").readlink()) == "../train.py"


def test_only_changed_files_are_uploaded_and_only_the_owner_benefits(tmp_path, application, gateway):
    data = random.Random(2).randbytes(200_000)
    first = upload(gateway, snapshot_of(tmp_path, {"data": data, "a.py": "1"}))
    assert upload(gateway, edited := snapshot_of(tmp_path, {"a.py": "2"})) < 1000 < len(data) < first
    assert upload(gateway_of(application, OTHER + 1), edited) > len(data)


def test_next_job_downloads_only_what_the_previous_directory_lacks(tmp_path, gateway):
    files = {"same": b"1", "edited": b"2", "pipe": b"3", "large": b"4" * (wire.CHUNK_BYTES + 1)}
    upload(gateway, snapshot := snapshot_of(tmp_path / "code", files))
    unpack_into(previous := tmp_path / "job-1-abcdef", gateway, snapshot)
    write_tree(previous, {"edited": "x", "large": files["large"][:-1] + b"x"})
    (previous / "pipe").unlink()
    os.mkfifo(previous / "pipe")
    source, downloaded = Download(lambda: gateway, snapshot.digest), []
    source.chunks = lambda wanted: downloaded.extend(wanted) or Download.chunks(source, wanted)
    unpack(source, snapshot.digest, tmp_path / "job-2-abcdef", 0)
    assert read_tree(tmp_path / "job-2-abcdef") == files
    assert [file.path for file in downloaded] == ["edited", "large", "pipe"]


def test_controller_that_has_not_caught_up_deletes_no_snapshot(tmp_path, application):
    state_dir, controller = Path(application.system.env.config.state_dir), gateway_of(application, os.geteuid())
    with diverged(application):  # At any other time, the controller's own maintenance could delete it.
        store_snapshot(state_dir, OTHER + 1, old := snapshot_of(tmp_path, {"a": "of a job that waited for a month"}))
        assert status_of(controller, "POST", wire.MAINTENANCE_PATH) == 503
        with open_store(state_dir, OTHER + 1) as store:
            assert store.read_manifest(old.digest) and not [*store.list_broken()]
    controller.request("POST", wire.MAINTENANCE_PATH)
    assert status_of(gateway_of(application, OTHER + 1), "GET", wire.SNAPSHOT_PATH.format(digest=old.digest)) == 404


def test_download_of_a_snapshot_that_nobody_has_fails_at_once(tmp_path, gateway):
    with pytest.raises(CommandError, match="the code snapshot is not stored"):
        unpack_into(tmp_path / "job", gateway, snapshot_of(tmp_path / "code", {"never": "sent"}))


@pytest.mark.parametrize("damage", [b"junk", wire.compress(b"other content")])
@pytest.mark.parametrize("is_replicated", [False, True])
def test_corrupt_chunk_is_not_used_and_the_next_upload_replaces_it(
    tmp_path, application, gateway, damage, is_replicated
):
    snapshot = snapshot_of(tmp_path / "code", files := {"a": os.urandom(100)})
    state_dir = tmp_path if is_replicated else Path(application.system.env.config.state_dir)
    store_snapshot(state_dir, OWNER, snapshot, int(time.time()))
    with contextlib.closing(sqlite3.connect(state_dir / f"code/{OWNER}.db")) as database, database:
        database.execute("UPDATE contents SET data = ? WHERE digest = ?", (damage, *snapshot.manifest.chunk_sizes()))
    if is_replicated:
        with pytest.raises(CorruptSnapshotError):
            Copy(state_dir, OWNER, snapshot.digest).send(gateway_of(application, os.geteuid()))
    else:
        with pytest.raises(CommandError, match="not stored"):
            unpack_into(tmp_path / "job", gateway, snapshot)
    upload(gateway, snapshot)
    assert unpack_into(tmp_path / "job", gateway, snapshot) == files


@pytest.mark.parametrize("table", ["contents", "manifests"])
@pytest.mark.parametrize("damage", ["zeroblob(length(data))", "substr(data, 1, 9)"])
def test_weekly_pass_repairs_a_snapshot_that_nobody_reads(tmp_path, application, stored, table, damage):
    def is_whole():
        with contextlib.suppress(StorageError), open_store(state_dir, OWNER) as store:
            chunks = store.read_manifest(stored.digest)[1].chunk_sizes()
            return len(list(store.read_chunks(chunks))) == len(chunks)
        return False

    def damage_store():
        with contextlib.closing(sqlite3.connect(state_dir / f"code/{OWNER}.db")) as database, database:
            database.execute(f"UPDATE {table} SET data = {damage}")

    state_dir, peer = tmp_path / "state", gateway_of(application, os.geteuid())
    store_snapshot(state_dir, OWNER, stored, int(time.time()))
    damage_store()
    repair.scrub_if_due(state_dir, {}, [peer.only(f"{tmp_path}/off.sock")])
    assert not is_whole()
    repair.scrub_if_due(state_dir, {}, [peer])
    assert is_whole()
    damage_store()
    repair.scrub_if_due(state_dir, {}, [peer])
    assert not is_whole()  # The next pass is a week away, but a reader has it repaired at once.
    with open_store(state_dir, OWNER) as store:
        store.discard_damaged_chunks(lambda: None)
    repair.start_repair(state_dir, OWNER, (), [peer])
    wait_until(is_whole, 15)


def test_other_user_cannot_tell_or_use_a_stored_snapshot(tmp_path, application, gateway, stored):
    other = gateway_of(application, OTHER)
    upload(other, snapshot_of(tmp_path / "other", {"own": "file"}))
    for request, status in requests_for(stored):
        gateway.request(*request)
        assert status_of(other, *request) == status


def test_other_user_cannot_act_as_the_owner_or_as_a_controller(application, stored):
    other, put = gateway_of(application, OTHER), wire.SNAPSHOT_PATH.format(digest=stored.digest)
    for request in (*(request for request, _ in requests_for(stored)), ("PUT", put, stored.packed_manifest)):
        assert status_of(other, *request, {wire.OWNER_HEADER: str(OWNER)}) == 403
    assert status_of(other, "POST", wire.MAINTENANCE_PATH) == 403


def test_anonymous_caller_is_refused(gateway, stored):
    anonymous = GatewayClient(gateway.endpoints, gateway._context)
    requests = [request for request, _ in requests_for(stored)]
    requests += [("GET", wire.LIMITS_PATH), ("POST", wire.MAINTENANCE_PATH), ("PUT", requests[0][1], b"")]
    assert {status_of(anonymous, *request) for request in requests} == {401}


@pytest.mark.parametrize(
    ("files", "key"),
    [({"a": bytes(9 << 20)}, "sync_max_size"), (dict.fromkeys(map(str, range(21)), ""), "sync_max_files")],
    ids=["size", "files"],
)
def test_gateway_enforces_the_limits(tmp_path, gateway, files, key):
    with pytest.raises(GatewayError, match=key):
        upload(gateway, snapshot_of(tmp_path, files))


def test_gateway_enforces_the_quota(tmp_path, application):
    gateway = gateway_of(application, OTHER + 2)
    with pytest.raises(GatewayError, match=r"would take 21 MiB, and the quota is 20 MiB"):
        for number in range(3):
            files = {str(part): f"{number}{part:03}" * (wire.CHUNK_BYTES // 4) for part in range(14)}
            upload(gateway, snapshot_of(tmp_path, files))


@pytest.mark.parametrize("body", [b"", b"\xc1", msgspec.msgpack.encode([b"text"]), msgspec.msgpack.encode({})])
def test_malformed_upload_is_refused(gateway, stored, body):
    assert status_of(gateway, "POST", wire.UPLOAD_PATH, body) == 400
    assert status_of(gateway, "PUT", wire.SNAPSHOT_PATH.format(digest=stored.digest), body) == 400


def test_manifest_that_leads_out_of_the_directory_is_refused(gateway):
    digest, packed = wire.encode_manifest(wire.Manifest([], [], [(b"link", b"../..")]))
    assert status_of(gateway, "PUT", wire.SNAPSHOT_PATH.format(digest=digest), packed) == 400


@pytest.fixture
def describe(tmp_path, application, monkeypatch):
    """Return a function that builds a job in the subdirectory `src` of a project, and the client."""
    monkeypatch.chdir(write_tree(tmp_path, {"src/a.py": ""}) / "src")
    controller, script = client_from_config(application.config), wrap_command(["true"], is_shell_line=False)
    return lambda **options: build_submission(script, list(options.items()), "", controller), controller


def test_job_starts_and_writes_in_the_counterpart_of_the_current_directory(tmp_path, describe):
    job = describe[0](sync="..", output="logs/%j", error=f"{tmp_path}/err", input="/data/in")
    assert wire.requested_snapshot(job.spank_job_env)[1] == "src"
    assert (job.std_out, job.std_err, job.std_in) == ("logs/%j", "../err", "/data/in")


@pytest.mark.parametrize(
    ("options", "text"), [({"sync": "a.py"}, "is not a directory"), ({"sync": None, "chdir": "/usr"}, "is outside")]
)
def test_unusable_directory_is_refused(describe, options, text):
    with pytest.raises(CommandError, match=text):
        describe[0](**options)


@pytest.mark.parametrize("reference", ["x", "0" * 64 + "/../x", "0" * 64 + "//x"])
def test_leader_refuses_a_working_directory_outside_the_snapshot(describe, reference):
    job = describe[0]()
    job.spank_job_env.append(wire.SPANK_PREFIX + reference)
    with pytest.raises(RpcError) as error:
        submit(job, describe[1], print)
    assert "malformed" in error.value.message


def test_job_is_not_submitted_again_once_its_snapshot_is_gone(describe):
    job = describe[0](sync=None)
    confirm_snapshot(job, describe[1])
    job.spank_job_env, job.user_id = [f"{wire.SPANK_PREFIX}{'0' * 64}/"], os.getuid()
    with pytest.raises(CommandError, match="no longer stored; `flurm rerun` looks in its directory"):
        confirm_snapshot(job, describe[1])


@thorough_only
def test_cluster_on_one_host_runs_a_job_in_its_snapshot(tmp_path):
    code = write_tree(tmp_path / "code", {"job.sh": "pwd"})
    with flurm.testing.cluster(nodes=2, toml=f'job_directory = "{tmp_path}/%u"') as cluster:
        job = cluster.submit("srun sh job.sh", nodes=2, sync=code)
        job.wait(check=True)
        assert job.info().work_dir.startswith(f"{tmp_path}/{getpass.getuser()}/job-{job.id}-")
        assert job.output() == f"{job.info().work_dir}\n" * 2

"""Snapshots round-trip, and unknown data from a newer release is rejected with an error that names it."""

import msgspec
import pytest
from immutables import Map

from flurm.core import commands, snapshot, versions
from flurm.core.records.cluster import AccountingSettings, Cluster
from flurm.core.records.encoding import make_encoder
from flurm.core.records.jobs import CodeSnapshot
from flurm.core.records.record import is_index
from flurm.core.records.tables import put_changed_jobs
from flurm.core.scripts.prolog_epilog import MAIL, queue_program
from flurm.core.snapshot import dump, dump_chunks, load
from tests.support.core.quarantine import QuarantineWorld
from tests.support.core.world import World


def world_with_jobs(count):
    world = World()
    for number in range(count):
        world.submit(name=f"job{number}", array="0-3" if number % 7 == 0 else None)
    world.schedule()
    return world


@pytest.mark.parametrize("jobs", [0, 1, 20])
def test_snapshot_round_trips(jobs, monkeypatch):
    monkeypatch.setattr(snapshot, "ROWS_PER_SECTION", 3)
    cluster = world_with_jobs(jobs).cluster
    restored = load(dump(cluster))
    assert dump(restored) == dump(cluster)
    assert restored == cluster


def test_every_index_is_rebuilt_on_load():
    """An index that is not rebuilt would be empty in the loaded cluster."""
    world = World()
    settings = world.cluster.settings.with_(max_job_share=0.5)
    world.cluster = world.cluster.with_(settings=settings, accounting=AccountingSettings(enforced=("limits",)))
    world.kill(world.submit(comment="x" * 20_000))
    world.submit(dependency=f"afterany:{world.start()}")
    world.submit(array="0-3", begin_s=world.now_s + 9)
    planned_job = world.job(world.submit()).with_(planned_nodes=1)
    world.cluster = put_changed_jobs(world.cluster, [planned_job])
    assert list(world.cluster.planned) == [planned_job.id]
    world.do(commands.RebootNodes(now_s=world.now_s, user_id=0, names="n1"))
    world.cluster = queue_program(world.cluster, MAIL, ("/bin/mail",), world.now_s, job=world.job(1))
    restored = load(dump(world.cluster))
    transient = {"changed_targets", "touched", "changed_components", "changed_buffers", "failed_arrays"}
    indexes = {field.name for field in msgspec.structs.fields(Cluster) if is_index(field.type)} - transient
    assert {name for name in indexes if getattr(restored, name)} == indexes
    assert restored == world.cluster


def test_snapshot_chunks_have_bounded_row_count(monkeypatch):
    monkeypatch.setattr(snapshot, "ROWS_PER_SECTION", 3)
    cluster = world_with_jobs(10).cluster
    chunks = [msgspec.msgpack.decode(chunk[4:]) for chunk in list(dump_chunks(cluster))[2:]]
    assert sum(len(rows) for table, rows in chunks if table == "jobs") == len(cluster.jobs)
    assert max(len(rows) for _, rows in chunks) == 3


def dump_with_extra_chunk(cluster, table, rows):
    data = make_encoder().encode([table, rows])
    return dump(cluster) + len(data).to_bytes(4, "big") + data


@pytest.mark.parametrize(
    ("table", "rows", "expected_error"),
    [
        ("teleports", [["night", {}]], "teleports"),
        ("jobs", [[99, {"id": 99, "spec": {"favourite_colour": "red"}}]], "favourite_colour"),
        ("nodes", [["n9", {"name": "n9", "index": "nine"}]], "Expected `int`"),
    ],
)
def test_unknown_table_field_or_type_is_named_in_error(table, rows, expected_error):
    with pytest.raises(versions.UnsupportedVersionError, match=expected_error):
        load(dump_with_extra_chunk(world_with_jobs(2).cluster, table, rows))


def test_legacy_unchunked_snapshot_is_loaded():
    """This format predates the first release, and an old state directory may still contain it."""
    job = {"id": 7, "spec": {"name": "old", "user_id": 5}}
    frame = {"settings": {}, "nodes": [], "partitions": [], "next_job_id": 8, "changed_s": [3, 2, 1], "jobs": [job]}
    cluster = load(msgspec.msgpack.encode(frame))
    assert (cluster.jobs[7].script.name, cluster.pending, cluster.jobs_changed_s) == ("old", Map({7: 0}), 3)


@pytest.mark.parametrize("missing_bytes", [1, 3, 100])
def test_truncated_snapshot_is_rejected(missing_bytes):
    with pytest.raises(msgspec.DecodeError):
        load(dump(world_with_jobs(5).cluster)[:-missing_bytes])


def test_choice_of_packages_survives_a_snapshot():
    code = CodeSnapshot("0" * 64, venv="uv.lock", venv_arguments=("--extra", "gpu"), venv_resolution="{}")
    world = QuarantineWorld(is_on=False)
    job_id = world.submit(code=code, job_dir="/home/job-%j-abcdef")
    assert snapshot.load(snapshot.dump(world.cluster)).jobs[job_id].spec.code == code

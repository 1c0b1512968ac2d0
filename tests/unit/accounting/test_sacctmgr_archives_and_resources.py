"""Tests that FLURM's sacctmgr alone is enough to use or undo the archives and resources that a site creates."""

import pytest

from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PurgeFlag
from tests.support.accounting.fixtures import sacctmgr

__all__ = ["sacctmgr"]


@pytest.mark.parametrize("key", ["File=", ""])
def test_archive_load_restores_purged_jobs(sacctmgr, harness, tmp_path, key):
    harness.run()
    harness.now_s += 100_000
    archive_dir, age = tmp_path / "Old", 1 | PurgeFlag.HOURS | PurgeFlag.ARCHIVE
    harness.client()(Dbd.DBD_ARCHIVE_DUMP, wire.DbArchiveCond(archive_dir=str(archive_dir), purge_job=age))
    assert not harness.sacct()
    sacctmgr("archive load " + " ".join(f"{key}{file}" for file in archive_dir.iterdir()))
    assert len(harness.sacct()) == 1


def test_absolute_flag_can_be_set_and_cleared(sacctmgr):
    sacctmgr("add resource cad count=40")
    for sign, flags in (("+", "Absolute"), ("-", "")):
        sacctmgr(f"modify resource cad set flags{sign}=absolute")
        assert sacctmgr("list resource format=name,flags")[1] == [f"cad|{flags}"]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("add resource cad server=host:27000 count=4", "invalid license name"),
        ("add resource 'star ccm' count=4", "invalid license name"),
        ("modify user ann set newname=eve,ida", "one name"),
        ("archive load file=", "archive load FILE"),
        ("archive dump", "accounting_purge"),
    ],
)
def test_unusable_names_and_archive_commands_are_rejected(sacctmgr, line, message):
    with pytest.raises(ValueError, match=message):
        sacctmgr(line)


def test_server_name_may_be_port_at_host(sacctmgr):
    assert [sacctmgr("add resource cad server=27000@host count=4")[0] for _ in range(2)] == [0, 1]
    assert sacctmgr("list resource format=name,server")[1] == ["cad|27000@host"]
    assert sacctmgr("delete resource cad server=27000@host")[0] == 0

"""What FLURM's own sacctmgr lets an administrator make, it lets him use and take back."""

import pytest

from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PurgeFlag
from tests.accounting.test_provisioning import sacctmgr

__all__ = ["sacctmgr"]


@pytest.mark.parametrize("key", ["File=", ""])
def test_archives_are_brought_back(sacctmgr, ledger, tmp_path, key):
    ledger.run()
    ledger.now_s += 100_000
    kept, age = tmp_path / "Old", 1 | PurgeFlag.HOURS | PurgeFlag.ARCHIVE
    ledger.client()(Dbd.DBD_ARCHIVE_DUMP, wire.DbArchiveCond(archive_dir=str(kept), purge_job=age))
    assert not ledger.sacct()
    sacctmgr("archive load " + " ".join(f"{key}{each}" for each in kept.iterdir()))
    assert len(ledger.sacct()) == 1


def test_a_resource_goes_back_to_percentages(sacctmgr):
    sacctmgr("add resource cad count=40")
    for sign, flags in (("+", "Absolute"), ("-", "")):
        sacctmgr(f"modify resource cad set flags{sign}=absolute")
        assert sacctmgr("list resource format=name,flags")[1] == [f"cad|{flags}"]


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("add resource cad server=host:27000 count=4", "invalid license name"),
        ("add resource 'star ccm' count=4", "invalid license name"),
        ("modify user ann set newname=eve,ida", "one name"),
        ("archive load file=", "archive load FILE"),
        ("archive dump", "accounting_purge"),
    ],
)
def test_what_would_be_of_no_use_is_refused(sacctmgr, line, told):
    with pytest.raises(ValueError, match=told):
        sacctmgr(line)


def test_a_server_may_be_named_by_port_and_host(sacctmgr):
    assert [sacctmgr("add resource cad server=27000@host count=4")[0] for _ in range(2)] == [0, 1]
    assert sacctmgr("list resource format=name,server")[1] == ["cad|27000@host"]
    assert sacctmgr("delete resource cad server=27000@host")[0] == 0

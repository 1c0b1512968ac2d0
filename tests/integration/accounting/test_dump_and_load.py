"""Tests of `flurm sacctmgr dump` and `load`, in-process and against Slurm's sacctmgr."""

import codecs
import errno
import os
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr.dump import dump
from flurm.client.sacctmgr.load import load
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from tests.support.accounting.harness import ANN, BEN
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

QOS = "QOS - fast:Priority=2000000000:Preempt=slow:PreemptExemptTime=307:MaxSubmitJobsPU=3\nQOS - slow\n"
TREE = """\
Cluster - 'cluster':DefaultQOS='fast':Fairshare=1:QOS='fast,normal'
Parent - 'root'
User - 'root':DefaultAccount='root':AdminLevel='Administrator':Fairshare=1
Account - 'arts':Description='no. \\#1: paint':Organization='arts':Fairshare=2147483647:MaxJobs=0:QOS='+slow'
Account - 'physics':Description='physics':Organization='uni':Fairshare=5:GrpTRES=cpu=4,mem=1536M:GrpWall=90
Parent - 'arts'
User - 'ben':Partition='long':DefaultAccount='arts':Fairshare=1
Parent - 'physics'
User - 'ann':DefaultAccount='physics':DefaultWCKey='k2':Coordinator='physics':WCKeys='k1,k2':Fairshare=1
Account - 'optics':Description='optics':Organization='physics':DefaultQOS='fast':Fairshare=1:QOS='fast'
"""
INVERTED_TREE = """\
Cluster - cluster:QOS=slow:DefaultQOS=slow
Parent - root
Account - optics:QOS=slow:DefaultQOS=slow
Parent - optics
Account - physics:GrpTRES=cpu=5
User - ann:DefaultAccount=optics
"""
"""A variant of TREE in which a parent moves below its child and all associations lose their former default QOS."""


class Admin:
    """A user who runs sacctmgr's `load` and `dump` against the in-process harness."""

    def __init__(self, harness, directory: Path, uid: int = 0) -> None:
        self.harness, self.path, self.uid = harness, directory / "tree.cfg", uid

    def accounts(self) -> AccountingClient:
        """Open a new accounting client as this user."""
        return AccountingClient(SimpleNamespace(ask=self.harness.client(self.uid, full_reply=True)), "cluster")

    def load(self, text: str | bytes, *args: str) -> str:
        """Load `text` as a flat file, commit and return the command's output."""
        self.path.write_bytes(text.encode() if isinstance(text, str) else text)
        output = load([str(self.path), *args], client := self.accounts())
        client.call()
        return output

    def dump(self, cluster: str = "cluster") -> str:
        """Return a cluster's flat file without its comment lines."""
        dump([cluster, f"file={self.path}"], self.accounts(), "root")
        return re.sub("(?m)^#.*\n", "", self.path.read_text())


@pytest.fixture
def admin(harness, tmp_path, monkeypatch):
    """Return a root user who has loaded QOS and TREE."""
    monkeypatch.setattr("os.getuid", lambda: 0)
    instance = Admin(harness, tmp_path)
    instance.load(QOS + TREE)
    return instance


def test_name_with_apostrophe_survives_dump_and_load(admin):
    admin.load("""Cluster - cluster\nParent - arts\nUser - "o'hara"\nAccount - pop:Description='"new" art'\n""")
    assert admin.load(admin.dump(), "clean") == ""


@pytest.mark.parametrize("old", [b"last year", None])
def test_dump_to_full_disk_leaves_old_file_intact(admin, monkeypatch, old):
    def write_to_full_disk(handle, data):
        if os.write(handle, data[:99]) < len(data):
            raise OSError(errno.ENOSPC, "No space left on device")

    admin.path.write_bytes(old) if old else admin.path.unlink()
    monkeypatch.setattr("flurm.portable.files.write_all", write_to_full_disk)
    with pytest.raises(ValueError, match="No space left"):
        admin.dump()
    assert (admin.path.read_bytes() if admin.path.exists() else None) == old


def test_load_round_trips_and_is_idempotent(admin):
    assert admin.dump() == TREE
    assert admin.load(QOS + TREE) == admin.load(TREE, "clean") == ""
    fast = admin.harness.registry().qos["fast"]
    assert fast.limits == {"priority": 2_000_000_000, "preempt_exempt_time": 307, "max_submit_jobs_pu": 3}
    admin.load(TREE, "cluster=copy")
    assert admin.dump("copy") == TREE.replace("'cluster'", "'copy'")


@thorough_only
def test_load_accepts_slurm_dump_that_slurm_cannot_load(admin):
    client = admin.accounts()
    client.call(Dbd.DBD_ADD_TRES, wire.DbdTres([wire.DbTresNoalloc(name="gpu:a100", type="gres")]))
    client.call()
    admin.load(
        "Cluster - cluster\nParent - root\nAccount - 'x':Description='#1':GrpTRES=gres/gpu:a100=2,mem=1.50G:MaxJobs=3"
    )
    assert (
        "'x':Description='\\#1':Organization='x':Fairshare=1:GrpTRES='gres/gpu:a100=2,mem=1536M':MaxJobs=3"
        in admin.dump()
    )


@thorough_only
def test_load_accepts_bom_crlf_and_loose_formatting(admin):
    edited = TREE.replace("'", '"').replace("\n", "  # so\r\n\t").replace(" - ", "-").replace("Account-", "ACCOUNT - ")
    assert admin.load(codecs.BOM_UTF8 + edited.encode(), "clean") == ""


@thorough_only
def test_signed_qos_values_modify_existing_list(admin):
    portal = """Cluster - 'cluster':QOS+=slow:
    Parent - 'root'
    Account - 'root':MaxJobs=9
    Account - 'arts':QOS='-normal,+fast'
    Parent - 'physics'
    Account - 'optics':QOS+=slow,normal"""
    admin.load(portal)
    assert re.findall("QOS='(.*)'", admin.dump().replace("DefaultQOS", "")) == [
        "fast,normal,slow", "+fast,+slow,-normal", "fast,normal,slow",
    ]  # fmt: skip
    assert "MaxJobs=9" in admin.dump() and admin.load(portal) == admin.load(admin.dump(), "clean") == ""


@thorough_only
def test_plain_load_removes_nothing(admin):
    admin.load(INVERTED_TREE)
    after = admin.dump()
    assert "Parent - 'optics'\nUser - 'ann':DefaultAccount='optics'" in after
    assert "Fairshare=5:GrpTRES=cpu=5,mem=1536M:GrpWall=90" in after and "'ben'" in after


def test_clean_load_matches_file_and_keeps_association_ids(admin):
    before = admin.harness.registry().association("cluster", "physics").id
    assert " Deleting user ben in arts for long" in admin.load(INVERTED_TREE, "clean")
    assert admin.dump().splitlines()[3:] == [
        "Account - 'optics':Description='optics':Organization='physics':DefaultQOS='slow':Fairshare=1:QOS='slow'",
        "Parent - 'optics'",
        "User - 'ann':DefaultAccount='optics':Coordinator='physics':Fairshare=1",
        "Account - 'physics':Description='physics':Organization='uni':Fairshare=1:GrpTRES=cpu=5",
    ]
    assert admin.harness.registry().association("cluster", "physics").id == before
    admin.load(TREE, "clean")
    assert admin.dump() == TREE


@thorough_only
def test_clean_load_does_not_remove_association_with_running_job(admin):
    admin.harness.start(user=ANN, user_name="ann", digest="script", account="physics")
    with pytest.raises(ValueError, match="JobID"):
        admin.load(INVERTED_TREE, "clean")


BAD_LINES = {
    "User - zoe:MaxJobs=many": "not a valid count",
    "User - zoe:MaxJobs=": "no value",
    "User - zoe:MaxJob s=1": "Key=Value",
    "User - zoe:Colour=red": "Invalid key",
    "User - zoe:MaxJobs+=1": "association's QOS",
    "User - zoe:QOS=nope": "unknown QOS",
    "User - zoe:DefaultAccount=arts": "no association with",
    "User - zoe:Coordinator=nope": "unknown account",
    "User - zoe MaxJobs=1": "one name",
    "User - zoe,max": "one name",
    "User - 'zoe": "quotes",
    "User - \u2018zoe\u2019": "plain quotes",
    "Usr - zoe": "one of Cluster",
    "Parent - nope": "not defined by an earlier line",
    "Parent - optics:MaxJobs=1": "only the account name",
    "Account - physics": "conflicts with line 5",
    "Account - root:Description=top": "only limits",
    "Cluster - other": "one cluster",
}


def test_invalid_line_is_reported_and_nothing_changes(admin):
    before = admin.harness.registry()
    for line, message in BAD_LINES.items():
        with pytest.raises(ValueError, match=f"tree.cfg: line 7: .*{message}"):
            admin.load(INVERTED_TREE + line)
    with pytest.raises(ValueError, match=r"U = zoe .* no access"):  # Fails after all other requests were sent.
        admin.load(INVERTED_TREE + "User - zoe:DefaultQOS=fast")
    for text in ("", "Parent - root", "Cluster - cluster\nUser - zoe"):
        with pytest.raises(ValueError, match="expected a line"):
            admin.load(text, "clean")
    assert admin.harness.registry() == before


@thorough_only
def test_unprivileged_user_cannot_load_or_dump(admin, monkeypatch):
    admin.uid = BEN
    with pytest.raises(ValueError, match="line 1: "):
        admin.load(INVERTED_TREE)
    monkeypatch.setattr("flurm.client.formatting.user_name", lambda _: "ben")
    with pytest.raises(ValueError, match="only operators"):
        admin.dump()


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(
    ("deployment", "release"),
    [
        (Deployment("slurmdbd", "mariadb"), "22.05"),
        (Deployment("flurmdbd"), "24.11"),
        (Deployment("flurmdbd"), "26.05"),
    ],
    ids=str,
)
def test_slurm_and_flurm_load_each_others_dumps(deployment, release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(deployment, release) as sandbox:

        def flurm_sacctmgr(args):
            return sandbox.check_output(f"flurm sacctmgr {args}", host=True)

        sandbox.write("/mnt/root/tree.cfg", TREE)
        flurm_sacctmgr("-i add qos fast,slow")
        flurm_sacctmgr("-i load tree.cfg cluster=one; flurm sacctmgr dump one")
        sandbox.check_output("sacctmgr -i load one.cfg cluster=two; sacctmgr dump two file=theirs.cfg")
        flurm_sacctmgr("-i load theirs.cfg cluster=three")
        for cluster in ("one", "two", "three"):
            assert flurm_sacctmgr(f"dump {cluster} file=/dev/stdout | grep -v '^#'") == TREE.replace("cluster", cluster)

"""`flurm sacctmgr dump` and `load`, at the desk of a ledger and beside Slurm's sacctmgr."""

import codecs
import errno
import os
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr.dump import dump
from flurm.client.sacctmgr.load import load
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from tests.accounting.ledger import ANN, BEN
from tests.accounting.office import Cast, Office, why_not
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
TURNED = """\
Cluster - cluster:QOS=slow:DefaultQOS=slow
Parent - root
Account - optics:QOS=slow:DefaultQOS=slow
Parent - optics
Account - physics:GrpTRES=cpu=5
User - ann:DefaultAccount=optics
"""
"""Of TREE: a parent goes below its child, and all lose the QOS that was their default."""


class Admin:
    def __init__(self, ledger, folder: Path, uid: int = 0) -> None:
        self.ledger, self.path, self.uid = ledger, folder / "tree.cfg", uid

    def accounts(self) -> Accounts:
        return Accounts(SimpleNamespace(ask=self.ledger.client(self.uid, whole=True)), "cluster")

    def load(self, text: str | bytes, *words: str) -> str:
        self.path.write_bytes(text.encode() if isinstance(text, str) else text)
        said = load([str(self.path), *words], asked := self.accounts())
        asked.ask()
        return said

    def dump(self, cluster: str = "cluster") -> str:
        dump([cluster, f"file={self.path}"], self.accounts(), "root")
        return re.sub("(?m)^#.*\n", "", self.path.read_text())


@pytest.fixture
def admin(ledger, tmp_path, monkeypatch):
    monkeypatch.setattr("os.getuid", lambda: 0)
    made = Admin(ledger, tmp_path)
    made.load(QOS + TREE)
    return made


def test_a_name_with_an_apostrophe_is_the_same_after_a_dump(admin):
    admin.load("""Cluster - cluster\nParent - arts\nUser - "o'hara"\nAccount - pop:Description='"new" art'\n""")
    assert admin.load(admin.dump(), "clean") == ""


@pytest.mark.parametrize("old", [b"last year", None])
def test_a_dump_that_finds_no_room_leaves_what_was_there(admin, monkeypatch, old):
    def write_little(handle, data):
        if os.write(handle, data[:99]) < len(data):
            raise OSError(errno.ENOSPC, "No space left on device")

    admin.path.write_bytes(old) if old else admin.path.unlink()
    monkeypatch.setattr("flurm.storage.files.write_all", write_little)
    with pytest.raises(ValueError, match="No space left"):
        admin.dump()
    assert (admin.path.read_bytes() if admin.path.exists() else None) == old


def test_what_was_loaded_is_dumped_and_changes_nothing_when_it_comes_again(admin):
    assert admin.dump() == TREE
    assert admin.load(QOS + TREE) == admin.load(TREE, "clean") == ""
    fast = admin.ledger.registry().qos["fast"]
    assert fast.limits == {"priority": 2_000_000_000, "preempt_exempt_time": 307, "max_submit_jobs_pu": 3}
    admin.load(TREE, "cluster=copy")
    assert admin.dump("copy") == TREE.replace("'cluster'", "'copy'")


@thorough_only
def test_what_slurm_writes_and_cannot_load_itself_is_read(admin):
    asked = admin.accounts()
    asked.ask(Dbd.DBD_ADD_TRES, wire.DbdTres([wire.DbTresNoalloc(name="gpu:a100", type="gres")]))
    asked.ask()
    admin.load(
        "Cluster - cluster\nParent - root\nAccount - 'x':Description='#1':GrpTRES=gres/gpu:a100=2,mem=1.50G:MaxJobs=3"
    )
    assert (
        "'x':Description='\\#1':Organization='x':Fairshare=1:GrpTRES='gres/gpu:a100=2,mem=1536M':MaxJobs=3"
        in admin.dump()
    )


@thorough_only
def test_a_file_is_read_as_editors_save_it(admin):
    edited = TREE.replace("'", '"').replace("\n", "  # so\r\n\t").replace(" - ", "-").replace("Account-", "ACCOUNT - ")
    assert admin.load(codecs.BOM_UTF8 + edited.encode(), "clean") == admin.load(TREE.encode("utf-16"), "clean") == ""


@thorough_only
def test_qos_with_a_sign_are_added_to_those_that_are_there(admin):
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
def test_a_load_takes_nothing_away(admin):
    admin.load(TURNED)
    after = admin.dump()
    assert "Parent - 'optics'\nUser - 'ann':DefaultAccount='optics'" in after
    assert "Fairshare=5:GrpTRES=cpu=5,mem=1536M:GrpWall=90" in after and "'ben'" in after


def test_a_clean_load_leaves_what_the_file_says_under_its_old_ids(admin):
    before = admin.ledger.registry().association("cluster", "physics").id
    assert " Deleting user ben in arts for long" in admin.load(TURNED, "clean")
    assert admin.dump().splitlines()[3:] == [
        "Account - 'optics':Description='optics':Organization='physics':DefaultQOS='slow':Fairshare=1:QOS='slow'",
        "Parent - 'optics'",
        "User - 'ann':DefaultAccount='optics':Coordinator='physics':Fairshare=1",
        "Account - 'physics':Description='physics':Organization='uni':Fairshare=1:GrpTRES=cpu=5",
    ]
    assert admin.ledger.registry().association("cluster", "physics").id == before
    admin.load(TREE, "clean")
    assert admin.dump() == TREE


@thorough_only
def test_a_clean_load_takes_no_association_from_under_a_job(admin):
    admin.ledger.start(user=ANN, user_name="ann", digest="script", account="physics")
    with pytest.raises(ValueError, match="JobID"):
        admin.load(TURNED, "clean")


BAD = {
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


def test_a_bad_line_is_named_and_nothing_changes(admin):
    before = admin.ledger.registry()
    for line, said in BAD.items():
        with pytest.raises(ValueError, match=f"tree.cfg: line 7: .*{said}"):
            admin.load(TURNED + line)
    with pytest.raises(ValueError, match=r"U = zoe .* no access"):  # when all else is asked for
        admin.load(TURNED + "User - zoe:DefaultQOS=fast")
    for text in ("", "Parent - root", "Cluster - cluster\nUser - zoe"):
        with pytest.raises(ValueError, match="expected a line"):
            admin.load(text, "clean")
    assert admin.ledger.registry() == before


@thorough_only
def test_an_ordinary_user_neither_loads_nor_dumps(admin, monkeypatch):
    admin.uid = BEN
    with pytest.raises(ValueError, match="line 1: "):
        admin.load(TURNED)
    monkeypatch.setattr("flurm.client.texts.user_name", lambda _: "ben")
    with pytest.raises(ValueError, match="only operators"):
        admin.dump()


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(
    ("cast", "release"),
    [(Cast("slurmdbd", "mariadb"), "22.05"), (Cast("flurmdbd"), "24.11"), (Cast("flurmdbd"), "26.05")],
    ids=str,
)
def test_slurms_sacctmgr_and_ours_load_each_others_files(cast, release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(cast, release) as office:

        def ours(words):
            return office.does(f"flurm sacctmgr {words}", host=True)

        office.write("/mnt/root/tree.cfg", TREE)
        ours("-i add qos fast,slow")
        ours("-i load tree.cfg cluster=one; flurm sacctmgr dump one")
        office.does("sacctmgr -i load one.cfg cluster=two; sacctmgr dump two file=theirs.cfg")
        ours("-i load theirs.cfg cluster=three")
        for cluster in ("one", "two", "three"):
            assert ours(f"dump {cluster} file=/dev/stdout | grep -v '^#'") == TREE.replace("cluster", cluster)

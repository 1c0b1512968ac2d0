"""FLURM's own sacct, sacctmgr, sreport, sshare, sstat and sdiag beside Debian's."""

import json

import pytest

from flurm.client.sacct.fields import COLUMNS
from tests.accounting.office import Cast, Office
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
THEN, SPAN = "-S 2024-01-30 -E 2024-02-03", "start=2024-01-30 end=2024-02-03"
WAITS = ("Reserved", "ResvCPU", "ResvCPURAW")
"""They grow while a job waits, and Slurm's are INVALID for one that has ended without a start."""
DAILY = (
    f"sacct -j 1,2,3,4,6,7,13 -o {','.join(each.title for each in COLUMNS if each.title not in WAITS)}",
    "sacctmgr -n list assoc",
    f"sreport -nP -t seconds cluster AccountUtilizationByUser {SPAN}",
)
OTHERS = (
    f"sacct -a {THEN}",
    f"sacct -XpD {THEN} -u alice -s CD,RQ -A physics -r debug -q normal -N n3 -M all -b",
    f"sacct -TP --delimiter=, {THEN} --name job10,job2 -L -W '*' -C fast -o jobid -o elapsed",
    "sacct -j 7_1,2.batch -o jobid%20,state%-5",
    "sacct -j 1 -B",
    "sacct -j 1,2 -l",
    f"sacct -j 1,2,3 -o {','.join(WAITS)}",
    "sacct -j 1 -b -o user",
    *(
        f"sacct -j 1,2 -P {how} -o reqmem,maxrss,avepages,reqtres,tresusageintot"
        for how in ("--noconvert", "--units=g")
    ),
    *(
        f"sacct -aX {THEN} {which}"
        for which in ("-g bob", "-i 2", "-I 2-3", "-k 599 -K 700", "-k 10:00:00", "--reason Priority")
    ),
    "sacct -j 1 --env-vars",
    "sacct -j 99 -o all",
    "sacct -j 99 -o all%30",
    f"sacct -aX {THEN} -C ''",
    "sacct -e",
    "sshare -e",
    f"sacct -aX {THEN} -F schedmain,SchedSubmit --whole-hetjob=no --use-local-uid -o jobid,uid",
    f"sacct -Xv -j 1 {THEN} 2>&1 | grep -v 'plugin loaded'",
    "sacctmgr list user",
    "sacctmgr list user withassoc format=user,maxsubmitjobsperuser,maxjobspu,maxtrespu,maxjobs,maxsubmit",
    "sacctmgr list qos",
    "sacctmgr list qos format=usagefactor%8,usagefactor%7,usagefactor%4",
    "sacctmgr list qos format=name,maxjobs,maxsubmit,maxsubmitjobs,maxsubmitjobspu,maxsubmitjobspa",
    "sacctmgr list assoc format=user,maxsubmitjobspu",
    "sacctmgr list cluster withfed",
    "sacctmgr list assoc tree format=account,user,id,parentid,grpmem",
    "sacctmgr -snorp list account withcoord",
    "sacctmgr list user withassoc withcoord",
    "sacctmgr list assoc onlydefaults woplimits",
    "sacctmgr list assoc account=root withsub withrawqos format=user,qos,grpjobsaccrue,maxjobsaccrue,minpriothres",
    "sacctmgr show tres",
    f"sacctmgr show event {SPAN}",
    f"sacctmgr show event event=cluster {SPAN}",
    "sacctmgr -P show event all_time where nodes=n4 state=down user=root format=duration,eventraw,stateraw,tres",
    f"sacctmgr show reservation {SPAN} format=name,associations,flags,id,nodenames,start,end,tres",
    f"sacctmgr -P show reservation {SPAN}",
    "sacctmgr show reservation name=class",
    "sacctmgr show reservation nodes=n[1-4] cluster=testc format=name",
    "sacctmgr show transaction withassoc",
    "sacctmgr show tres format=name,type",
    "sacctmgr show wckey wckey=red",
    "sacctmgr -P show event all_time states=idle,fail format=nodename",
    "sacctmgr list cluster format=cluster,fedstateraw",
    "sacctmgr show transaction",
    "sacctmgr -nP show transaction action='Add Users' format=where,timestamp",
    "sacctmgr show wckey user=alice",
    "sacctmgr show config | sed -n '/StorageHost/p; /SlurmDBD/,$p'",
    "sacctmgr list account",
    "sacctmgr -nP list user withcoord",
    "sacctmgr -n -s list user alice format=account%256",
    "sacctmgr -P list account physics withassoc format=account,user,fairshare,maxwall",
    "sacctmgr list qos format=name,priority,usagefactor,maxtresperuser",
    "sacctmgr list cluster format=cluster,controlport,qos",
    f"sreport -t secper -T cpu,mem cluster utilization {SPAN}",
    f"sreport -t hours cluster UserUtilizationByAccount {SPAN} users=alice",
    f"sreport -t percent cluster AccountUtilizationByUser {SPAN} tree",
    f"sreport -t minper -T cpu,mem user top {SPAN} group",
    f"sreport -nP user top {SPAN} topcount=2 format=login,used",
    f"sreport user top {SPAN} account=physics group",
    f"sreport -v user top {SPAN}",
    "sreport -a -T mem user top start=2024-01-30T01:29:40 end=2024-01-30T10:29:10 alice users=bob",
    f"sreport -t percent -T all cluster utilization {SPAN}",
    f"sreport cluster utilization {SPAN} all_clusters format=cluster,trescount,overcommitted,planneddown",
    f"sreport cluster UserUtilizationByWckey {SPAN}",
    f"sreport cluster WckeyUtilizationByUser {SPAN}",
    f"sreport -t hourper reservation utilization {SPAN}",
    f"sreport job sizesbyaccount {SPAN}",
    f"sreport -p job sizes {SPAN} grouping=individual printjobcount flatview",
    f"sreport -T mem job sizes {SPAN} grouping=2,4 acctasparent",
    f"sreport -t hourper job sizes {SPAN} grouping=3 accounts=biology users=bob format=account%20",
    f"sreport job sizesbywckey {SPAN}",
    f"sreport job sizesbyaccountandwckey {SPAN}",
    f"sacct -X {THEN} -u alice -a -i 0-1k -P -p",
    f"sacct -X {THEN} -a -u alice",
    "sacctmgr list qos id=1 format=name,maxcpusperuser,maxnodesperuser,maxnodes,mincpus",
    "sacctmgr list assoc qos=high format=acct,user",
    "sacctmgr list assoc user= parent=root format=account,user",
    "sacctmgr list account organization=physics",
    "sacctmgr list user adminlevel=none defaultaccount=physics",
    "sacctmgr list assoc format=account,user,lft,rgt",
    "sacctmgr list user bob withassoc format=user,lft,rgt",
    "sacctmgr list cluster format=cluster,flags,classification",
    "sacctmgr -P list qos format=name,maxjobsaccruepu",
    "sacctmgr list qos format=maxjobsaccrue | head -1",
    f"sreport -T cpu,gres/gpu,mem user top {SPAN}",
    f"sreport user TopUsers {SPAN}",
    f"sreport -nP job sizes {SPAN} flatview grouping=",
    f"sreport cluster utilization {SPAN} format=cluster,cpucount",
)


@pytest.fixture(scope="module")
def office():
    with Office(Cast("flurmdbd")) as made:
        for words in (
            "add qos high priority=5 usagefactor=2 maxtresperuser=cpu=4 maxjobs=6 maxsubmitjobs=7 maxsubmitjobspa=8",
            "add account physics,biology fairshare=3 maxwall=1:00:00 grptres=mem=2G description=Fun",
            "add user alice,bob account=physics qos+=high",
        ):
            made.does(f"flurm sacctmgr -i {words}")
        made.does("python -m tests.accounting.past 24.11; sacctmgr -i rollup 2024-01-30 2024-02-03")
        yield made


@pytest.mark.parametrize(
    "command", [*DAILY, *(pytest.param(each, marks=thorough_only) for each in OTHERS)], ids=lambda text: text[:50]
)
def test_ours_print_what_slurms_print(office, command):
    assert office.does(f"flurm {command}") == office.does(command) != ""


@thorough_only
def test_a_transaction_names_the_limits_that_it_has_changed_and_no_others(office):
    office.does("sacctmgr -i add account grant maxjobs=3 maxwall=60 grptresmins=cpu=100 description='A grant'")
    office.does("sacctmgr -i modify account grant set maxjobs=-1 grptresmins=cpu=500,mem=7 qos=normal,high")
    told = office.does("sacctmgr -nP list transactions accounts=grant format=info").splitlines()
    office.does("sacctmgr -i delete account grant")
    assert told == [
        "description='a grant'",
        "grp_tres_mins='1=100', max_jobs=3, max_wall_pj=60",
        "grp_tres_mins='1=500,2=7', max_jobs=NULL, qos='1,2'",
    ]


@thorough_only
def test_without_a_header_the_script_is_printed_as_it_was_submitted(office):
    assert office.does("flurm sacct -nB -j 1") == "#!/bin/sh\necho 'it'\n"


@thorough_only
def test_a_job_that_was_cancelled_before_it_began_has_waited_until_then(office):
    assert office.does("flurm sacct -nP -j 4 -o reserved") == "01:00:00\n"


@thorough_only
def test_our_sshare_prints_what_slurms_prints():
    with Office(Cast("embedded"), conf=("PriorityType=priority/multifactor", "TrackWCKey=yes")) as office:
        office.does("sacctmgr -i add account physics fairshare=3; sacctmgr -i add user alice,bob account=physics")
        office.does("sacctmgr -i modify user bob set fairshare=parent")
        for command in (
            "sshare",
            "sshare -alPm",
            "sshare -ahP",
            "sshare -a -o normshares%7,levelfs%5",
            "sshare -U -u bob",
            "sshare -U -u 1002",
            "sshare -a -u bob -u root",
            "sshare -A physics -n -o user,id,levelfs,grptresraw",
            "scontrol -o show assoc_mgr",
            "sacctmgr list user",
            "sacctmgr list user withassoc",
        ):
            assert office.does(f"flurm {command}", "alice") == office.does(command, "alice")


@thorough_only
def test_our_sstat_and_sdiag_tell_of_a_running_job_what_slurms_tell():
    with Office(Cast("embedded", "sqlite", "flurm")) as office:
        task = "sh -c 'seq 1$SLURM_PROCID > $SLURM_PROCID; exec sleep 999'"
        office.write("/mnt/alice/job", f"#!/bin/sh\nsrun {task}\n", "alice")
        office.does("sbatch -a 1-2%1 -w n[1-2] -n3 job", "alice")
        office.until("[ $(pgrep -cxf 'sleep 999') = 3 ] && ! ps -C sleep -o stat= | grep -qv S")
        job = office.does("squeue -ht R -o %A").strip()
        for words in (
            f"-o ntasks,nodelist,maxdiskwrite,maxdiskwritenode,maxdiskwritetask,avediskwrite {job}",
            "-aij 99",
        ):
            assert office.tries(f"flurm sstat {words}", "alice") == office.tries(f"sstat {words}", "alice")
        assert office.does("flurm sstat -nPi -j 70000_1.0", "alice") == office.does(f"sstat -nPi {job}", "alice")
        strangers = office.tries(f"flurm sstat -n {job}", "bob")
        assert not strangers.stdout and "from node n1:" in strangers.stderr
        assert office.tries("flurm sdiag -r", "alice") == office.tries("sdiag -r", "alice")
        assert office.does("flurm sdiag | grep ^Jobs") == office.does("sdiag | grep ^Jobs")
        assert '"jobs_running": 1' in office.does("flurm sdiag --json")
        assert "Jobs started:   0" in office.does("flurm sdiag -r && sdiag")
        office.does("flurm sbcast -f -j 70000_1 job copy && cmp job copy", "alice")


@thorough_only
def test_our_sacct_has_the_newer_fields_and_takes_a_sluid():
    with Office(Cast("embedded", "sqlite", "flurm")) as office:
        office.does("sbatch -W -q normal --exclusive=user --wrap true; sbatch -W -s --wrap true", "alice")
        office.until("[ $(sacct -anX -s CD -S now-1hour -E now | wc -l) = 2 ]")
        shown = office.does("flurm sacct -anXP -o qosreq,exclusive,oversubscribe,segmentsize,failednode")
        assert shown.split() == ["normal|USER|NO||", "|NO|YES||"]
        sluid, original = office.does("flurm sacct -nX -j 70001 -o sluid,originalsluid").split()
        assert sluid == original and len(sluid) == 14
        assert office.does(f"flurm sacct -nP -j {sluid} -o jobid").split() == ["70001", "70001.batch"]


@thorough_only
def test_our_sacctmgr_comments_an_association(office):
    shown = "flurm sacctmgr -nP list assoc user=bob account=physics format=lineage,comment"
    office.does("flurm sacctmgr -i modify user bob set comment='Leaves in May'")
    assert office.does(shown) == "/physics/0-bob/|leaves in may\n"
    office.does("flurm sacctmgr -i modify user bob set comment=")
    assert office.does(shown) == "/physics/0-bob/|\n"


@thorough_only
def test_a_compact_document_is_one_line(office):
    compact = office.does("SLURM_JSON=compact flurm sacctmgr --json list tres")
    assert compact.count("\n") == 1 and json.loads(compact)["TRES"]


@thorough_only
def test_tasks_that_wait_as_one_get_a_line_each(office):
    assert office.does("flurm sacct -nX -j 7 --array -o jobid").split() == ["7_0", "7_1", "7_2", "7_3", "7_4"]


@thorough_only
def test_what_our_sacctmgr_changes_slurms_sees(office):
    look = "sacctmgr -nP list assoc user=alice format=account,maxwall,maxjobs,qos"
    office.does("echo n | flurm sacctmgr modify user alice set maxjobs=9")
    assert office.does(look) == "physics|01:00:00||high,normal\n"
    office.does("echo y | flurm sacctmgr modify user alice where account=physics set maxjobs=2 qos-=normal")
    assert office.does(look) == "physics|01:00:00|2|high\n"
    assert "JobID = 7" in office.tries("flurm sacctmgr -i delete user alice").stderr


@thorough_only
def test_our_sacctmgr_makes_a_qos_as_slurms_does(office):
    look = (
        "format=flags%200,preempt,preemptmode,preemptexempttime,gracetime,usagethres,limitfactor,mintres,maxtrespa,"
        "maxjobspa,maxsubmitpa,grptresrunmins,grpjobsaccrue,maxjobsaccruepu,maxjobsaccruepa,minpriothres"
    )
    office.does("sacctmgr -i add qos ours,theirs")
    for words in (
        "flags=denyonlimit,nodecay preempt=normal preemptmode=requeue preemptexempttime=5:07 gracetime=90",
        "flags+=overpartqos,usagefactorsafe,noreserve preempt+=high usagethreshold=0.5 limitfactor=2 mintres=cpu=2",
        "flags+=partitionmaxnodes,partitionminnodes,partitiontimelimit,requiresreservation,enforceusagethreshold",
        "flags-=nodecay preempt-=normal maxtrespa=cpu=3 maxjobspa=4 maxsubmitjobsperaccount=5 grptresrunmins=cpu=6",
        "flags=-1 preempt= preemptmode=cluster grpjobsaccrue=7 maxjobsaccruepu=8 maxjobsaccruepa=9 minpriothres=1",
        "mintres=cpu=2k,mem=1G grpcpurunmins=9",
        "mincpus=3",
    ):
        office.does(f"flurm sacctmgr -i modify qos ours set {words} && sacctmgr -i modify qos theirs set {words}")
        theirs = office.does(f"sacctmgr -n list qos theirs {look}")
        assert office.does(f"sacctmgr -n list qos ours {look}") == theirs, words
        assert office.does(f"flurm sacctmgr -n list qos theirs {look}") == theirs, words
    office.does("sacctmgr -i delete qos ours,theirs")


@thorough_only
def test_federations_and_resources_are_listed_as_by_slurms(office):
    office.does("sacctmgr -i add cluster east west; sacctmgr -i add federation both clusters=east,west")
    office.does("sacctmgr -i add federation none; sacctmgr -i add resource ansys count=2 type=license")
    office.does("sacctmgr -i add resource matlab count=5 type=license description=math cluster=east percentallowed=40")
    try:
        for words in (
            "federation",
            "federation tree",
            "federation format=federation",
            "federation federation=both format=cluster,id,fedstateraw",
            "resource",
            "resource descriptions=math",
            "resource withclusters percentallowed=40",
        ):
            assert office.does(f"flurm sacctmgr list {words}") == office.does(f"sacctmgr list {words}"), words
    finally:
        office.does("for each in 'resource ansys,matlab' 'federation both,none' 'cluster east,west'; do "
                    "sacctmgr -i delete $each; done")  # fmt: skip


@thorough_only
def test_a_default_account_is_account_enough_for_a_new_user(office):
    office.does("flurm sacctmgr -i add user carol defaultaccount=biology maxcpus=2k maxnodes=2")
    assert office.does("sacctmgr -nP list assoc user=carol format=account,maxtres") == "biology|cpu=2048,node=2\n"
    assert office.does("flurm sacctmgr -nP list user account=biology format=user") == "carol\n"
    office.does("sacctmgr -i delete user carol")


@thorough_only
def test_what_our_sacctmgr_adds_it_can_delete(office):
    look = "for each in cluster qos assoc 'user withcoord'; do sacctmgr list $each; done"
    before = office.does(look)
    for what in ("cluster x", "qos x", "account x", "user bob account=biology", "coordinator bob account=biology"):
        assert office.does(f"flurm sacctmgr -iQ add {what} && {look}") != before
        assert office.does(f"flurm sacctmgr -iQ delete {what} && {look}") == before
    for what in ("qos", "account"):
        assert (
            office.does(f"flurm sacctmgr -nP list {what} x withdeleted format={'name' if what == 'qos' else what}")
            == "x\n"
        )
    assert "UP" in office.does("flurm sacctmgr ping")


@thorough_only
@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("sacct -o nothing", "Invalid field"),
        ("sacct -j x", "Bad job/step"),
        ("sacct --units=x", "valid units are K, M"),
        ("sacct -s R,CG", "not recorded in accounting"),
        ("sacct -F odd", "Invalid job flag"),
        ("sstat -j 1.x", "Bad job/step"),
        ("sacctmgr -ri add account x", "readonly"),
        ("sacctmgr show event state=odd", "Invalid node state"),
        ("sacct -I many", "not a number"),
        ("sacctmgr -i modify qos high set flags=odd", "Invalid flag"),
        ("sacct -S never", "Invalid time"),
        ("sacctmgr -i delete user", "specify the"),
        ("sacctmgr -i d cluster nosuch", "may be delete or dump"),
        ("sacctmgr -i re account nosuch", "may be remove or reconfigure"),
        ("sacctmgr -i delete user bob account=", "requires a value"),
        ("sacctmgr -i modify user bob set maxjobs+=1", "only to QOS, flags"),
        ("sreport node sizes", "valid values are cluster, job"),
        ("sreport cluster utilization users=bob", "Invalid option"),
        ("sreport job sizes grouping=few", "list of CPU counts"),
        ("sacct -S 2024-02-02 -E 2024-02-01", "after end time"),
        ("sacct -j 1 -S now+4hours", "after end time"),
        ("sacct -B", "require a job list"),
        ("sacct -o state%x", "Invalid width"),
        ("sacctmgr -i modify qos high set grptres=cpu=many", "expected a count"),
        ("sprio 7", "-j to select jobs"),
        ("sprio -j seven", "Invalid job id"),
        ("sshare bob", "-u to select users"),
    ],
)
def test_what_they_do_not_know_is_refused(office, command, said):
    done = office.tries(f"flurm {command}")
    assert done.exit == 1 and said in done.stderr, done


@thorough_only
@pytest.mark.parametrize(
    ("other", "usual"),
    [
        ("sacctmgr -r show lostjobs", "sacctmgr -r show runawayjobs"),
        ("sacctmgr -r show orphan", "sacctmgr -r show runawayjobs"),
        ("sreport -n resv util", "sreport -n reservation util"),
    ],
)
def test_other_names_mean_the_same(office, other, usual):
    assert office.tries(f"flurm {other} 2>&1").stdout == office.tries(f"flurm {usual} 2>&1").stdout


@thorough_only
def test_each_cluster_has_its_own_top_users():
    with Office(Cast("flurmdbd")) as office:
        for words in ("cluster other", "account physics,biology", "user alice,bob account=physics,biology"):
            office.does(f"sacctmgr -i add {words}")
        office.does("sacctmgr -i add account optics; sacctmgr -i add user alice account=optics")
        office.does("for each in testc other; do python -m tests.accounting.past 24.11 $each; done")
        office.does("sacctmgr -i rollup 2024-01-30 2024-02-03")
        for words in (
            "-a user top topcount=2",
            "-M other,testc -T cpu,mem user top topcount=1 group",
            "-a cluster UserUtilizationByAccount",
            "-a cluster UserUtilizationByWckey",
            "-M other cluster utilization clusters=testc",
        ):
            assert office.does(f"flurm sreport {words} {SPAN}") == office.does(f"sreport {words} {SPAN}"), words
        by_key = office.does(f"flurm sreport -nP cluster UserUtilizationByWckey {SPAN} wckeys=blue format=login,wckey")
        assert by_key == "bob|*blue\n"  # as from a slurmdbd 26.05: what ran under it by default belongs to a key


@thorough_only
def test_a_resource_without_a_cluster_is_not_listed_with_clusters_and_can_be_given_one(office):
    look = "list resource withclusters format=name,cluster"
    office.does("sacctmgr -i add resource lone count=2 type=license")
    try:
        assert office.does(f"sacctmgr -nP {look}") == office.does(f"flurm sacctmgr -nP {look}") == ""
        for sacctmgr in ("sacctmgr", "flurm sacctmgr"):
            office.does(f"{sacctmgr} -i add resource lone cluster=testc percentallowed=50")
            assert office.does(f"sacctmgr -nP {look}") == "lone|testc\n"
            office.does("sacctmgr -i delete resource lone cluster=testc")
    finally:
        office.does("sacctmgr -i delete resource lone")

"""Tests that compare FLURM's sacct, sacctmgr, sreport, sshare, sstat and sdiag with Debian's builds of Slurm's."""

import json

import pytest

from flurm.client.sacct.fields import COLUMNS
from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
SACCT_SPAN, SPAN = "-S 2024-01-30 -E 2024-02-03", "start=2024-01-30 end=2024-02-03"
WAIT_TIME_FIELDS = ("Reserved", "ResvCPU", "ResvCPURAW")
"""These fields grow while a job is pending. Slurm prints INVALID for a job that ended without starting."""
DEFAULT_COMMANDS = (
    f"sacct -j 1,2,3,4,6,7,13 -o {','.join(each.title for each in COLUMNS if each.title not in WAIT_TIME_FIELDS)}",
    "sacctmgr -n list assoc",
    f"sreport -nP -t seconds cluster AccountUtilizationByUser {SPAN}",
)
THOROUGH_COMMANDS = (
    f"sacct -a {SACCT_SPAN}",
    f"sacct -XpD {SACCT_SPAN} -u alice -s CD,RQ -A physics -r debug -q normal -N n3 -M all -b",
    f"sacct -TP --delimiter=, {SACCT_SPAN} --name job10,job2 -L -W '*' -C fast -o jobid -o elapsed",
    "sacct -j 7_1,2.batch -o jobid%20,state%-5",
    "sacct -j 1 -B",
    "sacct -j 1,2 -l",
    f"sacct -j 1,2,3 -o {','.join(WAIT_TIME_FIELDS)}",
    "sacct -j 1 -b -o user",
    *(
        f"sacct -j 1,2 -P {how} -o reqmem,maxrss,avepages,reqtres,tresusageintot"
        for how in ("--noconvert", "--units=g")
    ),
    *(
        f"sacct -aX {SACCT_SPAN} {which}"
        for which in ("-g bob", "-i 2", "-I 2-3", "-k 599 -K 700", "-k 10:00:00", "--reason Priority")
    ),
    "sacct -j 1 --env-vars",
    "sacct -j 99 -o all",
    "sacct -j 99 -o all%30",
    f"sacct -aX {SACCT_SPAN} -C ''",
    "sacct -e",
    "sshare -e",
    f"sacct -aX {SACCT_SPAN} -F schedmain,SchedSubmit --whole-hetjob=no --use-local-uid -o jobid,uid",
    f"sacct -Xv -j 1 {SACCT_SPAN} 2>&1 | grep -v 'plugin loaded'",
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
    f"sacct -X {SACCT_SPAN} -u alice -a -i 0-1k -P -p",
    f"sacct -X {SACCT_SPAN} -a -u alice",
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
def sandbox():
    """Yield a flurmdbd sandbox with accounts, a QOS and the sample history."""
    with AccountingSandbox(Deployment("flurmdbd")) as instance:
        for args in (
            "add qos high priority=5 usagefactor=2 maxtresperuser=cpu=4 maxjobs=6 maxsubmitjobs=7 maxsubmitjobspa=8",
            "add account physics,biology fairshare=3 maxwall=1:00:00 grptres=mem=2G description=Fun",
            "add user alice,bob account=physics qos+=high",
        ):
            instance.check_output(f"flurm sacctmgr -i {args}")
        instance.check_output(
            "python -m tests.support.accounting.sample_history 24.11; sacctmgr -i rollup 2024-01-30 2024-02-03"
        )
        yield instance


@pytest.mark.parametrize(
    "command",
    [*DEFAULT_COMMANDS, *(pytest.param(each, marks=thorough_only) for each in THOROUGH_COMMANDS)],
    ids=lambda text: text[:50],
)
def test_output_matches_slurm(sandbox, command):
    assert sandbox.check_output(f"flurm {command}") == sandbox.check_output(command) != ""


@thorough_only
def test_transaction_lists_only_changed_limits(sandbox):
    sandbox.check_output("sacctmgr -i add account grant maxjobs=3 maxwall=60 grptresmins=cpu=100 description='A grant'")
    sandbox.check_output("sacctmgr -i modify account grant set maxjobs=-1 grptresmins=cpu=500,mem=7 qos=normal,high")
    details = sandbox.check_output("sacctmgr -nP list transactions accounts=grant format=info").splitlines()
    sandbox.check_output("sacctmgr -i delete account grant")
    assert details == [
        "description='a grant'",
        "grp_tres_mins='1=100', max_jobs=3, max_wall_pj=60",
        "grp_tres_mins='1=500,2=7', max_jobs=NULL, qos='1,2'",
    ]


@thorough_only
def test_noheader_prints_batch_script_verbatim(sandbox):
    assert sandbox.check_output("flurm sacct -nB -j 1") == "#!/bin/sh\necho 'it'\n"


@thorough_only
def test_job_cancelled_while_pending_waited_until_cancellation(sandbox):
    assert sandbox.check_output("flurm sacct -nP -j 4 -o reserved") == "01:00:00\n"


@thorough_only
def test_sshare_output_matches_slurm():
    with AccountingSandbox(
        Deployment("embedded"), conf=("PriorityType=priority/multifactor", "TrackWCKey=yes")
    ) as sandbox:
        sandbox.check_output(
            "sacctmgr -i add account physics fairshare=3; sacctmgr -i add user alice,bob account=physics"
        )
        sandbox.check_output("sacctmgr -i modify user bob set fairshare=parent")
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
            assert sandbox.check_output(f"flurm {command}", "alice") == sandbox.check_output(command, "alice")


@thorough_only
def test_sstat_and_sdiag_match_slurm_for_running_job():
    with AccountingSandbox(Deployment("embedded", "sqlite", "flurm")) as sandbox:
        task = "sh -c 'seq 1$SLURM_PROCID > $SLURM_PROCID; exec sleep 999'"
        sandbox.write("/mnt/alice/job", f"#!/bin/sh\nsrun {task}\n", "alice")
        sandbox.check_output("sbatch -a 1-2%1 -w n[1-2] -n3 job", "alice")
        sandbox.wait_until("[ $(pgrep -cxf 'sleep 999') = 3 ] && ! ps -C sleep -o stat= | grep -qv S")
        job = sandbox.check_output("squeue -ht R -o %A").strip()
        for args in (
            f"-o ntasks,nodelist,maxdiskwrite,maxdiskwritenode,maxdiskwritetask,avediskwrite {job}",
            "-aij 99",
        ):
            assert sandbox.try_run(f"flurm sstat {args}", "alice") == sandbox.try_run(f"sstat {args}", "alice")
        assert sandbox.check_output("flurm sstat -nPi -j 70000_1.0", "alice") == sandbox.check_output(
            f"sstat -nPi {job}", "alice"
        )
        as_other_user = sandbox.try_run(f"flurm sstat -n {job}", "bob")
        assert not as_other_user.stdout and "from node n1:" in as_other_user.stderr
        assert sandbox.try_run("flurm sdiag -r", "alice") == sandbox.try_run("sdiag -r", "alice")
        assert sandbox.check_output("flurm sdiag | grep ^Jobs") == sandbox.check_output("sdiag | grep ^Jobs")
        assert '"jobs_running": 1' in sandbox.check_output("flurm sdiag --json")
        assert "Jobs started:   0" in sandbox.check_output("flurm sdiag -r && sdiag")
        sandbox.check_output("flurm sbcast -f -j 70000_1 job copy && cmp job copy", "alice")


@thorough_only
def test_sacct_has_newer_fields_and_accepts_sluid():
    with AccountingSandbox(Deployment("embedded", "sqlite", "flurm")) as sandbox:
        sandbox.check_output("sbatch -W -q normal --exclusive=user --wrap true; sbatch -W -s --wrap true", "alice")
        sandbox.wait_until("[ $(sacct -anX -s CD -S now-1hour -E now | wc -l) = 2 ]")
        output = sandbox.check_output("flurm sacct -anXP -o qosreq,exclusive,oversubscribe,segmentsize,failednode")
        assert output.split() == ["normal|USER|NO||", "|NO|YES||"]
        sluid, original = sandbox.check_output("flurm sacct -nX -j 70001 -o sluid,originalsluid").split()
        assert sluid == original and len(sluid) == 14
        assert sandbox.check_output(f"flurm sacct -nP -j {sluid} -o jobid").split() == ["70001", "70001.batch"]


@thorough_only
def test_sacctmgr_sets_and_clears_association_comment(sandbox):
    query = "flurm sacctmgr -nP list assoc user=bob account=physics format=lineage,comment"
    sandbox.check_output("flurm sacctmgr -i modify user bob set comment='Leaves in May'")
    assert sandbox.check_output(query) == "/physics/0-bob/|leaves in may\n"
    sandbox.check_output("flurm sacctmgr -i modify user bob set comment=")
    assert sandbox.check_output(query) == "/physics/0-bob/|\n"


@thorough_only
def test_compact_json_is_one_line(sandbox):
    compact = sandbox.check_output("SLURM_JSON=compact flurm sacctmgr --json list tres")
    assert compact.count("\n") == 1 and json.loads(compact)["TRES"]


@thorough_only
def test_array_option_expands_pending_tasks(sandbox):
    assert sandbox.check_output("flurm sacct -nX -j 7 --array -o jobid").split() == ["7_0", "7_1", "7_2", "7_3", "7_4"]


@thorough_only
def test_changes_are_visible_to_slurm_sacctmgr(sandbox):
    query = "sacctmgr -nP list assoc user=alice format=account,maxwall,maxjobs,qos"
    sandbox.check_output("echo n | flurm sacctmgr modify user alice set maxjobs=9")
    assert sandbox.check_output(query) == "physics|01:00:00||high,normal\n"
    sandbox.check_output("echo y | flurm sacctmgr modify user alice where account=physics set maxjobs=2 qos-=normal")
    assert sandbox.check_output(query) == "physics|01:00:00|2|high\n"
    assert "JobID = 7" in sandbox.try_run("flurm sacctmgr -i delete user alice").stderr


@thorough_only
def test_sacctmgr_modifies_qos_like_slurm(sandbox):
    fields = (
        "format=flags%200,preempt,preemptmode,preemptexempttime,gracetime,usagethres,limitfactor,mintres,maxtrespa,"
        "maxjobspa,maxsubmitpa,grptresrunmins,grpjobsaccrue,maxjobsaccruepu,maxjobsaccruepa,minpriothres"
    )
    sandbox.check_output("sacctmgr -i add qos ours,theirs")
    for args in (
        "flags=denyonlimit,nodecay preempt=normal preemptmode=requeue preemptexempttime=5:07 gracetime=90",
        "flags+=overpartqos,usagefactorsafe,noreserve preempt+=high usagethreshold=0.5 limitfactor=2 mintres=cpu=2",
        "flags+=partitionmaxnodes,partitionminnodes,partitiontimelimit,requiresreservation,enforceusagethreshold",
        "flags-=nodecay preempt-=normal maxtrespa=cpu=3 maxjobspa=4 maxsubmitjobsperaccount=5 grptresrunmins=cpu=6",
        "flags=-1 preempt= preemptmode=cluster grpjobsaccrue=7 maxjobsaccruepu=8 maxjobsaccruepa=9 minpriothres=1",
        "mintres=cpu=2k,mem=1G grpcpurunmins=9",
        "mincpus=3",
    ):
        sandbox.check_output(
            f"flurm sacctmgr -i modify qos ours set {args} && sacctmgr -i modify qos theirs set {args}"
        )
        expected = sandbox.check_output(f"sacctmgr -n list qos theirs {fields}")
        assert sandbox.check_output(f"sacctmgr -n list qos ours {fields}") == expected, args
        assert sandbox.check_output(f"flurm sacctmgr -n list qos theirs {fields}") == expected, args
    sandbox.check_output("sacctmgr -i delete qos ours,theirs")


@thorough_only
def test_federation_and_resource_listings_match_slurm(sandbox):
    sandbox.check_output("sacctmgr -i add cluster east west; sacctmgr -i add federation both clusters=east,west")
    sandbox.check_output("sacctmgr -i add federation none; sacctmgr -i add resource ansys count=2 type=license")
    sandbox.check_output(
        "sacctmgr -i add resource matlab count=5 type=license description=math cluster=east percentallowed=40"
    )
    try:
        for args in (
            "federation",
            "federation tree",
            "federation format=federation",
            "federation federation=both format=cluster,id,fedstateraw",
            "resource",
            "resource descriptions=math",
            "resource withclusters percentallowed=40",
        ):
            assert sandbox.check_output(f"flurm sacctmgr list {args}") == sandbox.check_output(
                f"sacctmgr list {args}"
            ), args
    finally:
        sandbox.check_output("for each in 'resource ansys,matlab' 'federation both,none' 'cluster east,west'; do "
                    "sacctmgr -i delete $each; done")  # fmt: skip


@thorough_only
def test_user_can_be_added_with_only_default_account(sandbox):
    sandbox.check_output("flurm sacctmgr -i add user carol defaultaccount=biology maxcpus=2k maxnodes=2")
    assert (
        sandbox.check_output("sacctmgr -nP list assoc user=carol format=account,maxtres") == "biology|cpu=2048,node=2\n"
    )
    assert sandbox.check_output("flurm sacctmgr -nP list user account=biology format=user") == "carol\n"
    sandbox.check_output("sacctmgr -i delete user carol")


@thorough_only
def test_sacctmgr_can_delete_each_entity_that_it_adds(sandbox):
    query = "for each in cluster qos assoc 'user withcoord'; do sacctmgr list $each; done"
    before = sandbox.check_output(query)
    for entity in ("cluster x", "qos x", "account x", "user bob account=biology", "coordinator bob account=biology"):
        assert sandbox.check_output(f"flurm sacctmgr -iQ add {entity} && {query}") != before
        assert sandbox.check_output(f"flurm sacctmgr -iQ delete {entity} && {query}") == before
    for entity in ("qos", "account"):
        assert (
            sandbox.check_output(
                f"flurm sacctmgr -nP list {entity} x withdeleted format={'name' if entity == 'qos' else entity}"
            )
            == "x\n"
        )
    assert "UP" in sandbox.check_output("flurm sacctmgr ping")


@thorough_only
@pytest.mark.parametrize(
    ("command", "message"),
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
def test_invalid_arguments_are_rejected(sandbox, command, message):
    result = sandbox.try_run(f"flurm {command}")
    assert result.exit == 1 and message in result.stderr, result


@thorough_only
@pytest.mark.parametrize(
    ("alias", "canonical"),
    [
        ("sacctmgr -r show lostjobs", "sacctmgr -r show runawayjobs"),
        ("sacctmgr -r show orphan", "sacctmgr -r show runawayjobs"),
        ("sreport -n resv util", "sreport -n reservation util"),
    ],
)
def test_aliases_give_same_output(sandbox, alias, canonical):
    assert sandbox.try_run(f"flurm {alias} 2>&1").stdout == sandbox.try_run(f"flurm {canonical} 2>&1").stdout


@thorough_only
def test_each_cluster_has_its_own_top_users():
    with AccountingSandbox(Deployment("flurmdbd")) as sandbox:
        for args in ("cluster other", "account physics,biology", "user alice,bob account=physics,biology"):
            sandbox.check_output(f"sacctmgr -i add {args}")
        sandbox.check_output("sacctmgr -i add account optics; sacctmgr -i add user alice account=optics")
        sandbox.check_output(
            "for each in testc other; do python -m tests.support.accounting.sample_history 24.11 $each; done"
        )
        sandbox.check_output("sacctmgr -i rollup 2024-01-30 2024-02-03")
        for args in (
            "-a user top topcount=2",
            "-M other,testc -T cpu,mem user top topcount=1 group",
            "-a cluster UserUtilizationByAccount",
            "-a cluster UserUtilizationByWckey",
            "-M other cluster utilization clusters=testc",
        ):
            assert sandbox.check_output(f"flurm sreport {args} {SPAN}") == sandbox.check_output(
                f"sreport {args} {SPAN}"
            ), args
        by_wckey = sandbox.check_output(
            f"flurm sreport -nP cluster UserUtilizationByWckey {SPAN} wckeys=blue format=login,wckey"
        )
        assert by_wckey == "bob|*blue\n"  # As in slurmdbd 26.05, a wckey includes jobs that used it by default.


@thorough_only
def test_unassigned_resource_is_hidden_by_withclusters_until_assigned(sandbox):
    query = "list resource withclusters format=name,cluster"
    sandbox.check_output("sacctmgr -i add resource lone count=2 type=license")
    try:
        assert (
            sandbox.check_output(f"sacctmgr -nP {query}") == sandbox.check_output(f"flurm sacctmgr -nP {query}") == ""
        )
        for sacctmgr in ("sacctmgr", "flurm sacctmgr"):
            sandbox.check_output(f"{sacctmgr} -i add resource lone cluster=testc percentallowed=50")
            assert sandbox.check_output(f"sacctmgr -nP {query}") == "lone|testc\n"
            sandbox.check_output("sacctmgr -i delete resource lone cluster=testc")
    finally:
        sandbox.check_output("sacctmgr -i delete resource lone")

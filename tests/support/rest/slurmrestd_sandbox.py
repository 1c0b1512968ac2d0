"""A FLURM cluster behind a real slurmrestd, so that the same state can be read through both REST servers."""

import functools

from flurm.config.discovery import REST_SOCKET
from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.support.rest.http_client import RestClient
from tests.support.slurm.sandbox import CLUSTER_DIR

VERSIONS = {"24.11": (40, 41, 42), "26.05": (42, 43, 44, 45)}
"""The API versions that each release's slurmrestd serves."""
RESTD_SOCKET = "/mnt/bob/restd.sock"
CONF = (
    "AuthAltTypes=auth/jwt",
    "GresTypes=gpu",
    "AccountingStorageTRES=gres/gpu,license/lic",
    "AccountingStoreFlags=job_comment,job_script,job_env",
    "Licenses=lic:5",
    "TrackWCKey=yes",
    "MinJobAge=0",
    "PriorityType=priority/multifactor",
    "PriorityWeightAge=0",
    "PriorityWeightQOS=1000",
    "PriorityWeightPartition=100",
    "NodeName=DEFAULT CPUs=8 Sockets=2 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=4000 State=UNKNOWN",
    "NodeName=n[1-2] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17001-17002] Feature=fast,new Gres=gpu:a100:2 TmpDisk=9",
    "NodeName=n[3-4] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17003-17004] Feature=big CoreSpecCount=1 Weight=7",
    "PartitionName=odd Nodes=n[1-2] MaxMemPerCPU=900 DefMemPerNode=50 OverSubscribe=FORCE:2 MaxNodes=2 GraceTime=9"
    " AllowAccounts=lab DenyQos=high TRESBillingWeights=CPU=2 DefCpuPerGPU=1 PriorityTier=3 OverTimeLimit=5"
    " MaxCPUsPerNode=6 Alternate=debug LLN=YES",
    "PartitionName=secret Nodes=n2 Hidden=YES AllowGroups=root OverSubscribe=EXCLUSIVE MaxMemPerNode=999",
    "gres.conf: NodeName=n[1-2] Name=gpu Type=a100 File=/mnt/dev/card[0-1]",
)
_SETUP_COMMANDS = """\
root sacctmgr -i add qos high priority=7 MaxWall=90 MaxTRESPerUser=cpu=16 GrpTRES=gres/gpu=3 Flags=DenyOnLimit,NoDecay
root sacctmgr -i modify qos high set MaxJobsPerUser=9 GraceTime=30 Preempt=normal PreemptMode=requeue UsageFactor=1.5
root sacctmgr -i add account lab description=first organization=uni fairshare=20 GrpTRES=cpu=64,mem=9G qos=normal,high
root sacctmgr -i add account sub parent=lab MaxWall=600 DefaultQOS=normal
root sacctmgr -i add user alice account=lab,sub defaultaccount=lab MaxJobs=50 wckey=key defaultwckey=key
root sacctmgr -i add user bob account=sub partition=debug fairshare=parent
root sacctmgr -i add coordinator account=sub names=alice
root scontrol create reservation=later start=now+2days duration=60 nodes=n2 users=alice flags=maint,daily licenses=lic:1
root scontrol create reservation=cores start=now+9days duration=infinite nodes=n1 corecnt=1 accounts=lab
root scontrol update node=n4 state=drain reason=broken comment=look extra=more
alice sbatch -W --wrap 'srun true; exit 3' -J failed --comment 'a "b" <c> é' || true
alice sbatch -W --wrap 'kill -9 $$' -J killed -q high || true
alice sbatch --wrap 'sleep 9999' -J wide -N2 -n3 --gres gpu:1 -L lic:2 --mem 200 -t 50 -o out.%j.%x -e /mnt/alice/err
alice sbatch --wrap 'sleep 9999' -J array -t 60 -a 1-9:2%1 -c2 -w n1 --mail-type END,FAIL --mail-user x@y --nice=5
alice sbatch --wrap true -H -J held -N1-2 -C fast -x n3 --ntasks-per-node 2 --mem-per-cpu 10 --tmp 1 --time-min 2 -t 9
alice sbatch --wrap true -d afterok:70002 --exclusive --no-requeue -p debug,long -b now+1day --deadline now+9days
alice sbatch --wrap true -H --reservation later --threads-per-core 1 --cpu-freq low-high:OnDemand --switches 1@5
alice sbatch --wrap true -H -n1 : -n2
bob sbatch --wrap true -H -J bobs -s --kill-on-invalid-dep yes --spread-job --profile task --signal B:USR1@30
root sbatch --wrap true -H -p secret -J hidden
bob scancel $(sbatch --parsable --wrap true -H -J cancelled)
"""


class SlurmrestdSandbox(AccountingSandbox):
    """A cluster with the users alice and bob, accounts, reservations, and jobs in many stable states."""

    def __init__(self, release: str) -> None:
        super().__init__(Deployment("embedded", controller="flurm"), release, CONF)
        try:
            self.start_slurmrestd()
            for line in _SETUP_COMMANDS.splitlines():
                user, command = line.split(" ", 1)
                self.check_output(command, user)
            self.wait_until("[ $(squeue -h -t R | wc -l) = 2 ]")
        except BaseException:
            self.close()
            raise

    def start_slurmrestd(self) -> None:
        """Start slurmrestd as bob, because it refuses to run as root."""
        env = {"SLURM_JWT": "daemon", "SLURMRESTD_SECURITY": "disable_unshare_sysv,disable_unshare_files"}
        self.spawn(["slurmrestd", "-a", "rest_auth/jwt", f"unix:{RESTD_SOCKET}"], "/mnt/bob/log", "bob", env, True)
        self.wait_until(f"[ -S {RESTD_SOCKET} ]")

    @functools.cache  # noqa: B019  # The sandbox lives as long as its tests.
    def token(self, user: str) -> str:
        return self.check_output(f"scontrol token username={user} lifespan=36000").strip().partition("=")[2]

    def via_slurmrestd(self, user: str = "root") -> RestClient:
        """Return a client of the real slurmrestd, authenticated as `user`."""
        return RestClient(self.host_path(RESTD_SOCKET), self.token(user))

    def via_flurm(self, user: str = "root") -> RestClient:
        """Return a client of FLURM's built-in REST API, authenticated as `user`."""
        return RestClient(self.host_path(f"{CLUSTER_DIR}/flurm/{REST_SOCKET}"), self.token(user))

"""`flurm upgrade --cluster` takes a loaded lab of the real 0.5.0 to this release, while one machine is off.

The machines share no files, and alice has another uid on each. One of her two laptops stays on 0.5.0.
"""

import pytest

import flurm
from flurm.core.versions import NEWEST_VERSION
from tests.support.hosts.laptop import USER, add_laptop, needs_firewall
from tests.support.hosts.named_users import MOUNT_HOMES, check_as, install_accounts
from tests.support.hosts.network import Network, needs_hosts
from tests.support.upgrade.packages import Packages
from tests.support.upgrade.releases import RELEASE_0_5_0
from tests.support.waiting import until_loop
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(1500)]

SETTINGS = """
flurm config set kill_wait=17; flurm quota set --user alice cpus=7; flurm remote enable
flurm scontrol create partitionname=extra nodes=ALL"""
WORK = """
mkdir corpus code; head -c 9M /dev/urandom > corpus/large; echo small > corpus/small; flurm data put corpus corpus
cd code; echo first > input
echo 'mkdir out; cat input corpus/large > out/model; hostname | tee out/host' > train.sh
for node in one two three; do flurm run -J on-$node -w $node --data corpus sh train.sh; done
flurm run -J pipeline -w three --from 1:out sh -c 'sha256sum out/model > sum; echo summed'
flurm submit -J running -w two --mem 100 sh -c 'echo before; until [ -e ~/end ]; do sleep 1; done; echo after'
echo second > input; flurm submit -J held --hold --data corpus sh train.sh; echo unsent > input
"""
FINISHED, RUNNING, HELD = (1, 2, 3, 4), 5, 6
QUERIES = (
    "flurm squeue -h -S i -o '%i %j %T %N %V'",
    "flurm sacct -nPX -S 2020-01-01 -o jobid,jobname,state,exitcode,submit,start,end,nodelist",
    "flurm scontrol show config | grep KillWait; flurm sinfo -h -o %R | sort -u",
    "rm -rf got; flurm data get corpus got >&2; sha256sum got/*",
    *(f"flurm logs {job}" for job in (*FINISHED, RUNNING)),
    *(f"rm -rf got; flurm cp {job}:out got >&2; cd got; sha256sum model host" for job in (1, 2, 3)),
    "rm -rf got; flurm cp 4:sum got >&2; cat got",
)


def test_everything_survives_an_upgrade_with_one_machine_off(tmp_path):
    packages = Packages(tmp_path, RELEASE_0_5_0)
    with Network(tmp_path, has_slurm=False, programs=packages.programs) as network:
        hosts = one, two, three = [network.add(name) for name in ("one", "two", "three")]
        for uid, host in enumerate(hosts, 2001):
            install_accounts(host, alice=uid)
            packages.mount(host)
        join = one.check("flurm init --with-node | grep -o 'flurm join eyJ.*' | head -1")
        two.check(join)
        three.check(join)
        one.check(SETTINGS)
        laptop, old_laptop = add_laptop(network), add_laptop(network, "old")
        for host in (laptop, old_laptop):
            packages.mount(host)
            host.check(check_as(one, "alice", "flurm login --laptop"), USER)
        laptop.check(WORK, USER)
        for job in (*FINISHED, RUNNING):
            laptop.check(until_loop(f"flurm show {job} | grep -E 'JobDirCopy=(one|two|three)'"), USER)
        one.check("flurm config set min_job_age=2")  # By the time of an upgrade, most jobs are only in the history.
        laptop.check(until_loop("! flurm scontrol show job 4"), USER)

        def observe(client):
            quota = two.check("flurm sacctmgr -nP list assoc user=alice format=account,grptres")
            assert "cpu=7" in quota
            return {query: client.check(query, USER) for query in QUERIES}

        def power_off(host):
            host.power_off()
            laptop.check(until_loop(f"flurm sinfo -hN -n {host.name} -o %T | grep -F '*'"), USER)

        def boot(host):
            host.boot()
            packages.mount(host)
            host.check(f"{MOUNT_HOMES}; flurm start")
            laptop.check(until_loop(f"flurm sinfo -hN -n {host.name} -o %T | grep -x idle"), USER)

        before = observe(laptop)
        power_off(three)
        assert one.spawn(f"flurm upgrade --cluster {packages.wheel}", "/run/log").wait(600) == 0
        assert "three: catches up when it is up" in one.check("cat /run/log")
        laptop.check(f"python -m pip install -q --no-deps --ignore-installed {packages.wheel}")
        assert flurm.__version__ in laptop.check("flurm --version", USER)
        assert observe(laptop) == before
        laptop.check("flurm cp 4:out passed; flurm cp 1:out original; diff -r passed original", USER)

        boot(three)
        one.check(until_loop(f"flurm cluster status --json | grep -E 'machine_version.: {NEWEST_VERSION}'"))
        for host in hosts:
            host.check(until_loop(f"flurm versions --node --json | grep -F {flurm.__version__}"))
        assert observe(laptop) == before
        power_off(one)
        assert observe(laptop) == observe(old_laptop) == before

        check_as(two, "alice", "touch end")
        laptop.check(f"flurm scontrol release {HELD}; flurm wait {RUNNING} {HELD}", USER)
        assert laptop.check(f"flurm logs {RUNNING}", USER).split() == ["before", "after"]
        assert laptop.check(f"flurm cp {HELD}:out/model held >&2; head -1 held", USER) == "second\n"
        check = "sh -c 'cat input corpus/large | cmp - out/model && cat out/host'"
        job = laptop.check(f"flurm continue --parsable 1 --nodelist three -- {check}", USER).strip()
        assert laptop.check(f"flurm wait {job} >&2; flurm logs {job}", USER).split()[-1] == "one"

"""On a joined cluster, alice is alice on every host, whatever uid and home she has there."""

import json
import re

import pytest

from tests.support.hosts import sessions
from tests.support.hosts.laptop import USER, add_laptop, needs_firewall
from tests.support.hosts.named_users import MixedLab, check_as, run_as, wait_for
from tests.support.hosts.network import Network, needs_hosts
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl carol's $(laptop)"
SLACK = "https://hooks.slack.com/services/T0/B0/abc"
OTHER_HOME = "/var/lib/other-homes/alice"


@pytest.fixture(scope="module")
def lab():
    with Network(sessions.find_openssh()) as network:
        yield MixedLab(network)


@pytest.fixture(autouse=True)
def empty_queue(lab):
    yield
    lab.one.check("scancel --partition $(sinfo -h -o %R)")


def submit(host, user, arguments):
    return check_as(host, user, f"flurm submit --parsable {arguments}").strip()


def test_job_runs_with_the_account_and_home_that_its_user_has_on_the_node(lab):
    command = "sh -c 'echo $(id -un) $(id -u) $SLURM_JOB_UID $(id -Gn) $HOME $PWD'"
    expected = f"alice 1002 1002 alice vision {OTHER_HOME} {OTHER_HOME}\n"
    for launcher in ("flurm run", "flurm srun", "/usr/bin/srun", "/usr/bin/salloc -w node1 /usr/bin/srun"):
        assert check_as(lab.one, "alice", f"{launcher} -w node1 {command}") == expected, launcher
    for launcher in ("flurm srun", "/usr/bin/srun"):
        output = check_as(lab.node1, "alice", f"{launcher} -w one {command}")
        assert output == "alice 1001 1001 alice vision /home/alice /home/alice\n", launcher


def test_steps_and_sbcast_within_a_job_reach_a_node_with_other_uids(lab):
    script = "echo data > sent; flurm sbcast sent /dev/shm/copy; /usr/bin/srun id -un"
    assert check_as(lab.one, "bob", f"flurm run -N2 -w one,node1 '{script}'").endswith("bob\nbob\n")
    assert lab.node1.check("stat -c %U /dev/shm/copy") == "bob\n"


def test_group_from_newgrp_is_translated_by_name(lab):
    output = check_as(lab.three, "alice", "sg vision -c 'flurm run -w node1 id -g'")
    assert output == lab.node1.check("getent group vision | cut -d: -f3")


@pytest.mark.parametrize("programs", ["flurm ", "/usr/bin/"])
def test_listings_and_filters_use_the_uids_of_the_asking_host(lab, programs):
    done = submit(lab.one, "alice", "true")
    lab.one.check(f"flurm wait {done}")
    jobs = {user: submit(lab.one, user, "--hold true") for user in ("alice", "bob")}
    for host in (lab.one, lab.node1):
        uid = host.check("id -u alice").strip()
        assert check_as(host, "alice", f"{programs}squeue -h --me -o '%i %u %U'") == f"{jobs['alice']} alice {uid}\n"
        assert host.check(f"{programs}squeue -h -u bob -o '%i %u'") == f"{jobs['bob']} bob\n"
        assert f"UserId=alice({uid}) GroupId=alice(" in check_as(host, "bob", f"{programs}scontrol show job")
        wait_for(host, "alice", f"{programs}sacct -nXP -o JobID,User,UID", f"{done}|alice|{uid}")
        assert "bob" not in check_as(host, "alice", f"{programs}sacct -nXP -o User")
    assert "bob" not in check_as(lab.node2, "bob", f"{programs}squeue -h -j {jobs['alice']} -o %u")
    check_as(lab.node1, "alice", f"{programs}scancel -u alice")
    assert lab.one.check("squeue -h -o %i").split() == [jobs["bob"]]
    lab.node1.check(f"{programs}scancel -u bob")


def test_client_with_a_token_also_gets_the_uids_of_its_host(lab):
    submit(lab.one, "bob", "--hold true")
    for host in (lab.three, lab.node1):
        commands = "export $(scontrol token); job=$(flurm sbatch --parsable -H --wrap true); flurm squeue -h --me -o %u"
        assert check_as(host, "alice", f"{commands}; flurm scancel $job") == "alice\n"
    assert "bob" not in (audit := lab.three.check("flurm audit --user alice")) and "cancel job" in audit


def test_first_request_of_a_new_account_works(lab):
    lab.node1.check("useradd --create-home erin")
    assert check_as(lab.node1, "erin", "srun id -un") == "erin\n"


def test_host_without_the_account_still_shows_the_name(lab):
    job = submit(lab.one, "alice", "--hold true")
    assert check_as(lab.node2, "bob", f"flurm squeue -h -j {job} -o %u") == "alice\n"
    lab.one.check(f"scancel {job}")


def test_user_with_the_same_uid_elsewhere_gets_nothing_of_hers(lab):
    done, held = submit(lab.one, "alice", "-w one echo private"), submit(lab.one, "alice", "--hold echo private")
    check_as(lab.one, "alice", f"flurm wait {done}")
    assert check_as(lab.node1, "alice", f"flurm logs {done}") == "private\n"
    for command in (
        f"flurm logs {done}", f"flurm cp {done}:.profile copy", f"scancel {held}", f"scontrol release {held}",
        f"scontrol write batch_script {held} -", "/usr/bin/sbatch --uid alice --wrap id", "flurm clean --user alice",
    ):  # fmt: skip
        result = run_as(lab.node1, "bob", command)
        assert result.stderr and "private" not in result.stdout and "Submitted" not in result.stdout, result
    assert lab.one.check("squeue -h -o '%i %r'") == f"{held} JobHeldUser\n"
    lab.one.check(f"scancel {held}")


def test_code_snapshot_copy_and_clean_follow_the_user_to_another_home(lab):
    check_as(lab.three, "alice", "mkdir project; echo idea > project/notes")
    command = "cd project; flurm submit --parsable --sync -w node1 'cp notes result; pwd'"
    job = check_as(lab.three, "alice", command).strip()
    assert check_as(lab.one, "alice", f"flurm wait {job} >&2; flurm logs {job}").startswith(OTHER_HOME)
    assert check_as(lab.one, "alice", f"flurm cp {job}:result fetched >&2; cat fetched") == "idea\n"
    assert f"job-{job}-" in lab.one.check("flurm clean --user alice")
    assert f"job-{job}-" not in check_as(lab.node2, "bob", "flurm clean")
    check_as(lab.one, "alice", f"flurm clean {job}")
    lab.node1.check(f"! ls -R {OTHER_HOME} | grep result")


def test_tunnel_enters_the_job_as_its_user(lab):
    lab.node1.check(sessions.show_openssh(sessions.find_openssh()))
    job = submit(lab.one, "alice", "-w node1 sleep 300")
    wait_for(lab.one, "alice", f"squeue -h -j {job} -o %T", "RUNNING")
    assert check_as(lab.one, "alice", f"flurm ssh {job} id -u") == "1002\n"
    assert run_as(lab.node1, "bob", f"flurm ssh {job} true").exit
    lab.one.check(f"scancel {job}; flurm wait {job} || true")


def test_node_without_the_account_gets_none_of_her_jobs(lab):
    job = submit(lab.one, "alice", "-w node2 id -un")
    wait_for(lab.one, "alice", f"flurm why {job}", "cannot start: alice has no account on node2")
    assert sorted(check_as(lab.one, "alice", "srun -N2 hostname").split()) == ["node1", "one"]
    lab.node2.check("useradd --create-home --uid 1500 alice")
    try:
        assert check_as(lab.one, "alice", f"flurm wait {job} >&2; flurm logs {job}") == "alice\n"
    finally:
        # The process that has read her output stays for a few seconds.
        wait_until(lambda: not lab.node2.run("userdel alice").exit, 30)


def test_name_never_maps_to_a_system_account(lab):
    lab.node1.check("useradd --system service")
    lab.one.check("useradd --create-home service")
    job = submit(lab.one, "service", "-w node1 id")
    wait_for(lab.one, "service", f"flurm why {job}", "service has no account on node")
    lab.one.check(f"scancel {job}")
    for name in ("root", "daemon"):
        assert "is a system account" in lab.one.run(f"flurm users add {name}").stderr


def test_leftover_home_of_another_uid_is_not_given_to_a_new_user(lab):
    home = lab.node1.check("useradd --create-home --uid 1700 frank; echo ~frank; userdel frank").strip()
    result = lab.one.run("flurm users add frank")
    assert f"{home} exists and belongs to uid 1700" in result.stdout + result.stderr
    assert lab.node1.run("id frank").exit
    lab.node1.check(f"mv {home} {home}.old")
    lab.one.check("flurm users add frank")
    assert lab.node1.check(f"stat -c %U {home}") == "frank\n"


def test_leader_without_the_account_serves_her_as_before(lab):
    lab.one.check("flurm config set ScronParameters=enable notify_allow=slack")
    wait_for(lab.node1, "alice", "flurm scrontab -l 2>&1", "no crontab")
    earlier = submit(lab.one, "alice", "--hold -w node1 id -un")
    check_as(lab.node1, "alice", f"echo '0 0 1 1 * true' | flurm scrontab -; echo {SLACK} | flurm notify add slack")
    lab.one.check("flurm cluster transfer-leadership two; flurm quota set --user alice cpus=1")
    assert "0 0 1 1" in check_as(lab.one, "alice", "flurm scrontab -l; flurm scrontab -r")
    assert "hooks.slack.com" in lab.node1.check("flurm notify list --user alice")
    assert "hooks.slack.com" not in check_as(lab.node1, "bob", "flurm notify list")
    lab.three.check("scontrol create reservation Reservation=hers Users=alice Nodes=node1 StartTime=now Duration=5")
    assert run_as(lab.node1, "bob", "srun --reservation hers true").exit
    assert check_as(lab.one, "alice", "srun --reservation hers id -un") == "alice\n"
    lab.three.check("scontrol delete Reservation=hers")
    check_as(lab.three, "alice", f"scontrol release {earlier}; flurm wait {earlier}")
    wait_for(lab.three, "alice", f"sacct -nXP -j {earlier} -o User,UID,State", "alice|1002|COMPLETED")


def test_web_ui_and_rest_know_the_user_on_a_controller_with_other_uids(lab):
    job = submit(lab.one, "alice", "--hold echo secret")
    url = "http://localhost:9090"
    page = f"curl -s -c jar -H 'Origin: {url}' -d local=1 {url}/login; curl -s -b jar {url}/jobs/{job}"
    assert "echo secret" in check_as(lab.three, "alice", page)
    assert "echo secret" not in check_as(lab.three, "bob", page)
    token = check_as(lab.node1, "alice", "scontrol token").strip().partition("=")[2]
    reply = lab.two.check(f"curl -s -H 'X-SLURM-USER-TOKEN: {token}' http://localhost:9090/slurm/v0.0.42/jobs")
    (listed,) = (item for item in json.loads(reply)["jobs"] if item["job_id"] == int(job))
    assert (listed["user_name"], listed["group_name"]) == ("alice", "alice")
    lab.one.check(f"scancel {job}")


def test_ordinary_user_cannot_manage_users(lab):
    for command in ("add mallory", "remove --yes bob"):
        result = run_as(lab.one, "alice", f"flurm users {command}")
        assert result.exit and "root" in result.stderr, result
    assert not re.search("mallory|removed", lab.one.check("flurm users list"))


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("add -- -o", "not a valid user name"),
        ("add 'a:0:0'", "not a valid user name"),
        (f"add eve --ssh-key 'command=\"id\" {KEY[:80]}'", "expected an SSH public key"),
        ("add eve --ssh-key /missing", "cannot read the SSH key file"),
        ("remove --yes eve", "there is no user eve"),
    ],
)
def test_bad_input_is_refused(lab, arguments, error):
    result = lab.one.run(f"flurm users {arguments}")
    assert result.exit and error in result.stderr, result


def test_added_user_reaches_hosts_that_are_off_or_join_later(lab):
    lab.node2.power_off()
    lab.one.path("/run/carol.pub").write_text(KEY + "\n")
    result = lab.one.run("flurm users add carol --ssh-key /run/carol.pub")
    assert result.exit == 0 and "node2: the host will follow" in result.stderr, result
    assert check_as(lab.three, "carol", "srun -D ~ -w node1 sh -c 'cat ~/.ssh/authorized_keys'") == KEY + "\n"
    lab.boot(lab.node2)
    lab.join(later := lab.add_host("later"), "node")
    lab.join(untouched := lab.add_host("untouched"), "node", "--no-host-changes")
    for host in (lab.node2, later):
        wait_until(lambda host=host: host.run("stat -c %U ~carol/.ssh/authorized_keys").stdout == "carol\n", 60)
    assert untouched.run("id carol").exit
    listing = lab.one.run("flurm users list")
    assert re.search(r"carol +added +\S+ +untouched\n", listing.stdout), listing
    assert "carol on untouched: FLURM may not change this host" in listing.stderr
    for host in (later, untouched):
        host.check("flurm leave")


@needs_firewall
def test_removed_user_loses_jobs_and_logins_but_no_file(lab):
    lab.node1.check("useradd --create-home dave")
    lab.one.check("flurm remote enable")
    laptop = add_laptop(lab.network)
    laptop.check(re.search("flurm login .*", lab.two.check(f'flurm users add dave --ssh-key "{KEY[:80]}"'))[0], USER)
    assert laptop.check("flurm run --no-sync -w node1 'id -un | tee result'", USER) == "dave\n"
    job = submit(lab.node1, "dave", "sleep 300")
    assert "--yes" in lab.one.run("flurm users remove dave < /dev/null").stderr
    lab.one.check("flurm users remove --yes dave")
    wait_for(lab.one, "root", f"sacct -nXP -j {job} -o State", "CANCELLED")
    assert "revoked" in laptop.run("flurm queue", USER).stderr
    assert "dave was removed" in run_as(lab.node1, "dave", "flurm run true").stderr
    expiry = "getent shadow dave | cut -d: -f8"
    assert [host.check(expiry).strip() for host in (lab.one, lab.node1)] == ["1", ""]
    assert lab.node1.check("cat ~dave/result ~dave/.ssh/authorized_keys") == "dave\n"
    lab.one.check("flurm users add dave")
    assert lab.one.check(expiry) == "\n" and check_as(lab.one, "dave", "srun id -un") == "dave\n"


def test_inputs_follow_a_user_between_uids_and_stay_closed_to_her_uid_elsewhere(lab):
    check_as(
        lab.one, "alice", "mkdir -p inputs/corpus; echo hers > inputs/corpus/text; flurm data put corpus inputs/corpus"
    )
    command = "flurm submit --parsable -w node1 --data corpus 'cat corpus/text > out; readlink corpus >> out'"
    first = check_as(lab.one, "alice", f"cd inputs; {command}").strip()
    text, path = check_as(lab.one, "alice", f"cd inputs; flurm run -w one --from {first}:out cat out").split()
    assert text == "hers"
    assert "Permission denied" in run_as(lab.node1, "bob", f"cat {path}/text").stderr
    assert "there is no data set" in run_as(lab.node1, "bob", "flurm data get alice/corpus").stderr

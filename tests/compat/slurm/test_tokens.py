"""Slurm's programs with token authentication: auth/slurm in 24.11, and `SLURM_JWT` in 24.11 and 22.05."""

import time
from collections.abc import Iterator

import jwt
import pytest

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import wait_for_job_state
from tests.support.slurm.sandbox import Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

JWT_CONF = "AuthAltTypes=auth/jwt\nAuthAltParameters=jwt_key=/etc/slurm/jwt.key\n"
PLUGINS = "usr/lib/*/slurm-wlm"


PEM = "-----BEGIN RSA PRIVATE KEY-----\nMIICXAIBAAKBgQDl\n-----END RSA PRIVATE KEY-----\n"
"""Many sites use a PEM file as the key; any bytes are valid."""


def start_cluster(release: str, auth: str) -> Iterator[Sandbox]:
    """Yield a FLURM cluster with node n1, slurm.key, jwt.key and the `auth` lines in its slurm.conf."""
    foreign = release != "22.05"
    root = chroots.directory() if foreign else None
    plugins = ("auth_jwt.so", "auth_slurm.so") if foreign else ("auth_jwt.so",)
    if reason := skip_reason(release):
        pytest.skip(reason)
    for plugin in plugins:
        if not any((root or chroots.Path("/")).glob(f"{PLUGINS}/{plugin}")):
            pytest.skip(f"no {plugin} of Slurm {release} (slurm-wlm-jwt-plugin)")
    with Sandbox(root) as box:
        box.write("/etc/slurm/slurm.key", "slurm\n", mode=0o600)
        box.write("/etc/slurm/jwt.key", PEM, mode=0o600)
        start_flurm(box, slurm_conf().replace("AuthType=auth/munge\n", auth), nodes=("n1",))
        yield box


def wait_until_idle(sandbox: Sandbox, node: str, foreign: bool) -> None:
    """Wait until a node has registered."""
    deadline = time.monotonic() + 30
    while "idle" not in sandbox.run(f"sinfo -h -n {node} -o %T", foreign=foreign).stdout:
        assert time.monotonic() < deadline, sandbox.run("tail -n 20 /mnt/cluster/*.out.log").stdout
        time.sleep(0.1)


@pytest.fixture(scope="module")
def auth_slurm() -> Iterator[Sandbox]:
    """Start a 24.11 cluster that uses auth/slurm for authentication and launch credentials.

    All clients, including root's, get their tokens signed through a socket served by sackd or slurmd (here n3).
    """
    for box in start_cluster("24.11", f"AuthType=auth/slurm\nCredType=auth/slurm\n{JWT_CONF}"):
        box.write("/etc/slurm/cgroup.conf", "CgroupPlugin=disabled\n")
        box.run("mkdir -p /mnt/cluster/spool.n3")
        box.spawn(["slurmd", "-D", "-N", "n3"], "/mnt/cluster/n3.out.log", foreign=True)
        for node in ("n1", "n3"):
            wait_until_idle(box, node, foreign=True)
        yield box


@pytest.fixture(scope="module")
def munge_and_jwt() -> Iterator[Sandbox]:
    """Start a 22.05 cluster that uses MUNGE and also accepts JWTs."""
    for box in start_cluster("22.05", f"AuthType=auth/munge\n{JWT_CONF}"):
        wait_until_idle(box, "n1", foreign=False)
        yield box


@pytest.mark.keys("AuthType", "CredType", "AuthAltTypes", "AuthAltParameters.jwt_key")
@pytest.mark.trixie
@pytest.mark.parametrize("node", ["n1", "n3"])
def test_job_submitted_with_auth_slurm_runs_on_either_node_daemon(auth_slurm: Sandbox, node: str) -> None:
    submission = auth_slurm.run(f"sbatch --parsable -w {node} --wrap 'id -un'", "alice", foreign=True)
    assert (submission.exit, submission.stderr) == (0, ""), auth_slurm.read("/mnt/cluster/flurm.out.log")
    wait_for_completion(auth_slurm, int(submission.stdout))
    assert auth_slurm.read(f"/mnt/alice/slurm-{int(submission.stdout)}.out") == "alice\n"


@pytest.mark.trixie
def test_srun_launches_a_step_with_a_token(auth_slurm: Sandbox) -> None:
    submission = auth_slurm.run("sbatch --parsable -w n3 -n2 --wrap 'srun -l id -un'", "alice", foreign=True)
    wait_for_completion(auth_slurm, int(submission.stdout))
    output = auth_slurm.read(f"/mnt/alice/slurm-{int(submission.stdout)}.out")
    assert sorted(output.splitlines()) == ["0: alice", "1: alice"], auth_slurm.read("/mnt/cluster/n3.out.log")[-2000:]


def wait_for_completion(sandbox: Sandbox, job: int) -> None:
    deadline = time.monotonic() + 20
    while "JobState=COMPLETED" not in sandbox.run(f"scontrol show job {job}", foreign=True).stdout:
        assert time.monotonic() < deadline, sandbox.read("/mnt/cluster/n3.out.log")[-2000:]
        time.sleep(0.1)


def assert_jwt_authenticates_user(sandbox: Sandbox, submitter: str, foreign: bool) -> None:
    """Check that a token that root creates for alice authenticates any bearer as alice.

    sbatch 22.05 also puts its own uid in the submission, so with it `submitter` must be alice.
    """
    token = sandbox.run("scontrol token username=alice lifespan=60", foreign=foreign)
    assert token.exit == 0 and token.stdout.startswith("SLURM_JWT=ey"), token.stderr
    jwt = {"SLURM_JWT": token.stdout.strip().partition("=")[2]}
    submission = sandbox.run("sbatch --parsable --hold --chdir /tmp --wrap true", submitter, env=jwt, foreign=foreign)
    assert submission.exit == 0, submission.stderr
    queue = sandbox.run("squeue -h -o '%i %u'", "bob", env=jwt, foreign=foreign)
    assert f"{int(submission.stdout)} alice" in queue.stdout
    altered = {"SLURM_JWT": jwt["SLURM_JWT"][:-6] + "AAAAAA"}
    refused = sandbox.run("squeue", "bob", env=altered, foreign=foreign)
    assert refused.exit == 1 and "Protocol authentication error" in refused.stderr
    other = sandbox.run("scontrol token username=root", "bob", env=jwt, foreign=foreign)
    assert other.exit == 1 and "Invalid user id" in other.stderr


@pytest.mark.trixie
def test_24_11_client_acts_as_token_user(auth_slurm: Sandbox) -> None:
    assert_jwt_authenticates_user(auth_slurm, "bob", foreign=True)


def test_22_05_client_acts_as_token_user(munge_and_jwt: Sandbox) -> None:
    assert_jwt_authenticates_user(munge_and_jwt, "alice", foreign=False)
    submission = munge_and_jwt.run("sbatch --parsable -w n1 --wrap 'id -un'", "alice")
    wait_for_job_state(munge_and_jwt, int(submission.stdout), "COMPLETED")


def assert_token_limits(release: str, option: str, message: str) -> None:
    """Check that `AuthAltParameters` restricts users but not root, with Slurm's error message."""
    foreign = release != "22.05"
    if reason := skip_reason(release):
        pytest.skip(reason)
    with Sandbox(chroots.directory() if foreign else None) as box:
        box.write("/etc/slurm/jwt.key", "jwt" * 16, mode=0o600)
        start_flurm(box, slurm_conf() + JWT_CONF.rstrip() + f",{option}\n", nodes=())
        refused = box.run("scontrol token lifespan=601", "alice", foreign=foreign)
        assert (refused.exit, refused.stdout) == (1, "") and message in refused.stderr
        assert box.run("scontrol token lifespan=601 username=alice", foreign=foreign).exit == 0
        if option.startswith("max"):
            default_token = box.run("scontrol token", "alice", foreign=foreign).stdout.strip().partition("=")[2]
            claims = jwt.decode(default_token, options={"verify_signature": False})
            assert claims["exp"] - claims["iat"] == 600


LIMITS = pytest.mark.parametrize(
    ("option", "message"),
    [
        ("disable_token_creation", "Access/permission denied"),
        ("max_token_lifespan=600", "Requested time limit is invalid (missing or exceeds some limit)"),
    ],
)


@thorough_only
@pytest.mark.keys("AuthAltParameters.disable_token_creation", "AuthAltParameters.max_token_lifespan")
@LIMITS
def test_token_limits_apply_to_22_05_clients(option: str, message: str) -> None:
    assert_token_limits("22.05", option, message)


@thorough_only
@pytest.mark.trixie
@LIMITS
def test_token_limits_apply_to_24_11_clients(option: str, message: str) -> None:
    assert_token_limits("24.11", option, message)


@thorough_only
def test_node_starts_without_jwt_key() -> None:
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.write("/etc/slurm/jwt.key", PEM, mode=0o600)
        start_flurm(box, slurm_conf() + JWT_CONF, nodes=())
        assert box.run("until scontrol token; do sleep 0.1; done; rm /etc/slurm/jwt.key").exit == 0
        node = f"{PROGRAMS}/flurm slurmd -D -N n1"
        box.spawn(node.split(), "/mnt/cluster/n1.out.log", env={"FLURM_CONF": "/mnt/cluster/flurm.toml"})
        wait_until_idle(box, "n1", foreign=False)

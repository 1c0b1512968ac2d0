"""Tests that a token issued with another token expires no later than its parent."""

import os
import pwd

import pytest

from flurm.cli.main import main
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.net import persistent
from protocol.auth import JwtSigner
from protocol.auth.tokens import read_unverified_payload
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import TokenRequest
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient, token_of

ADMINISTRATOR = pwd.getpwuid(os.getuid()).pw_name
DECADES_S = 2_000_000_000


def issue_token(controller, token: str, lifespan_s: int = DECADES_S, user: str | None = None) -> str:
    """Request a new token from the controller, authenticating with `token`."""
    client = ControllerClient([controller.system.env.listener.address], JwtSigner(token))
    return client.request(MessageType.REQUEST_AUTH_TOKEN, TokenRequest(lifespan_s, user)).token


def log_out(controller, token: str) -> None:
    wait_until(lambda: controller.system.env.published.cluster.machine_version > 1, 120)
    assert WebClient(controller.config.http_port, token).post("/logout", {}).status == 303


@pytest.mark.parametrize("lifespan_s", [0, DECADES_S])
@pytest.mark.parametrize(("holder", "user"), [("nobody", None), (ADMINISTRATOR, None), (ADMINISTRATOR, "nobody")])
def test_derived_token_does_not_outlive_its_parent(controller, holder, user, lifespan_s):
    parent = token_of(controller.system.env, holder, 600)
    assert (
        read_unverified_payload(issue_token(controller, parent, lifespan_s, user))["exp"]
        == read_unverified_payload(parent)["exp"]
    )


def test_shorter_lifespan_is_honoured(controller):
    claims = read_unverified_payload(issue_token(controller, token_of(controller.system.env, "nobody"), 60))
    assert claims["exp"] - claims["iat"] == 60


def test_logged_out_token_is_refused_by_rpc_and_accounting(controller):
    log_out(controller, token := token_of(controller.system.env, "nobody", 701))
    with pytest.raises(RpcError) as rpc:
        issue_token(controller, token)
    with pytest.raises(persistent.PersistentRpcError) as accounting:
        persistent.connect_to_accounting([controller.system.env.listener.address], "test", JwtSigner(token)).close()
    assert rpc.value.number == accounting.value.code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR


def test_logout_revokes_every_descendant(controller):
    tokens = [token_of(controller.system.env, ADMINISTRATOR, 902)]
    for generation in range(12):
        tokens.append(issue_token(controller, tokens[-1], 890 - generation, "nobody"))
    log_out(controller, tokens[0])
    client = WebClient(controller.config.http_port)
    assert {client.get("/slurm/v0.0.45/ping", Authorization=f"Bearer {token}").status for token in tokens} == {401}


@pytest.mark.parametrize("command", [["login"], ["scontrol", "token", "lifespan=infinite"]])
def test_commands_report_a_shortened_lifespan(controller, monkeypatch, capfd, command):
    monkeypatch.setenv("FLURM_CONF", controller.config.source)
    monkeypatch.setenv("SLURM_JWT", token_of(controller.system.env, "nobody", 600))
    assert main(command) == 0
    assert "expires with the token in SLURM_JWT" in capfd.readouterr().err

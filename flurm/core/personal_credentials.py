"""The rules for personal credentials. The leader has authorized each command (`flurm.bridge.personal_credentials`)."""

from flurm.core.commands import IssueLoginCode, RedeemLoginCode, RevokeCredentials
from flurm.core.nodes.host_credentials import ROTATING, is_rotating
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.personal_credentials import PersonalCredential

MAX_PER_USER, MAX_CODES_PER_USER = 20, 5
INVALID_CODE = "the code is wrong, has expired or has been used; get a new one with `flurm login` on the cluster"
_TAKEN = "this secret is already in use"


def find(cluster: Cluster, digest: str, now_s: float, *, is_code: bool) -> PersonalCredential | None:
    """Return a valid credential, or with `is_code` a valid code."""
    found = cluster.personal_credentials.get(digest)
    return found if found is not None and found.is_code == is_code and now_s < found.expires_s else None


def issue_code(cluster: Cluster, command: IssueLoginCode) -> Outcome:
    """Store a code. This drops all that has expired, and the owner's oldest codes if there are too many."""
    table, code = cluster.personal_credentials, command.code
    if is_rotating(cluster, command.now_s):
        return rejected(cluster, Refusal.UNSPECIFIED, ROTATING)
    if command.digest in table:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, _TAKEN)
    expired = {digest for digest, item in table.items() if item.expires_s <= command.now_s}
    codes = sorted(
        (item.created_s, digest) for digest, item in table.items() if item.is_code and item.user_id == code.user_id
    )
    for digest in expired | {digest for _, digest in codes[: 1 - MAX_CODES_PER_USER]}:
        table = table.delete(digest)
    return Outcome(cluster.with_(personal_credentials=table.set(command.digest, code)))


def redeem_code(cluster: Cluster, command: RedeemLoginCode) -> Outcome:
    """Replace a code with a credential of the same user."""
    table = cluster.personal_credentials
    if (code := find(cluster, command.code_digest, command.now_s, is_code=True)) is None:
        return rejected(cluster, Refusal.ACCESS_DENIED, INVALID_CODE)
    if command.digest in table:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, _TAKEN)
    owned = (item for item in table.values() if item.user_id == code.user_id and not item.is_code)
    if sum(item.expires_s > command.now_s for item in owned) >= MAX_PER_USER:
        text = f"a user can have {MAX_PER_USER} credentials; revoke one with `flurm remote revoke`"
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    credential = code.with_(created_s=command.now_s, expires_s=command.expires_s, label=command.label, is_code=False)
    return Outcome(
        cluster.with_(personal_credentials=table.delete(command.code_digest).set(command.digest, credential))
    )


def revoke(cluster: Cluster, command: RevokeCredentials) -> Outcome:
    """Delete credentials and codes."""
    table = cluster.personal_credentials
    for digest in command.digests:
        table = table.delete(digest) if digest in table else table
    return Outcome(cluster.with_(personal_credentials=table))

"""Builders for the user directory of a `World`."""

from flurm.bridge.host_accounts import build_command
from flurm.config.records import Config
from protocol.host_accounts import Account, AccountReport


def account(name, uid, *groups):
    """Return an account with its own primary group, and further (name, gid) pairs."""
    return Account(name, uid, f"/home/{name}", "/bin/sh", ((name, uid), *groups))


def report(world, host, *accounts, role="node", **uids):
    """Apply a host's report of some accounts, and of plain ones with these uids by name."""
    accounts += tuple(account(name, uid) for name, uid in uids.items())
    return world.do(build_command(AccountReport(host, role, accounts), Config(slurm_user="slurm"), world.now_s))


def cluster_uids(world):
    """Return the cluster uids by name."""
    return {name: user.uid for name, user in world.cluster.directory.users.items()}

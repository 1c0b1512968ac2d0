"""`sacctmgr dump CLUSTER [file=PATH]`: a cluster's tree of accounts as a file that every release of Slurm loads."""

from __future__ import annotations

import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from flurm.client import texts
from flurm.client.accounting.asking import Accounts
from flurm.client.accounting.table import named
from flurm.client.sacctmgr.flat_file import text_of_line
from flurm.client.sacctmgr.kept import Kept
from flurm.core.outcome import AdminLevel
from flurm.core.records.case import lowered
from flurm.core.records.registry import ROOT
from flurm.storage.files import write_over
from protocol import messages as wire

__all__ = ["dump"]

_HEAD = (
    "# Accounts and users of one cluster, for `sacctmgr load FILE`. Every QOS used below must exist.",
    "# Format: TITLE - NAME:Key=Value:Key=Value. A `Parent` line sets the parent account of the lines after it.",
)


def dump(words: list[str], asked: Accounts, slurm_user: str) -> None:
    """Write the file. Raises ValueError."""
    given: dict[str, str] = {}
    for word in words:
        key, _, text = word.partition("=") if "=" in word else ("cluster", "", word)
        if (
            (key := named(key, {"cluster": "cluster", "file": "file"}, "option")) in given
            or not text
            or (key == "cluster" and "," in text)
        ):
            raise ValueError(f"'{word}': expected one cluster name and optionally file=PATH")
        given[key] = text
    if not (cluster := lowered(given.get("cluster", ""))):
        raise ValueError("specify the cluster to dump")
    kept, me = Kept(cluster, asked), texts.user_name(os.getuid())
    level = kept.users.get(lowered(me), wire.DbUser()).admin_level
    if me not in (ROOT, slurm_user) and level < AdminLevel.OPERATOR:
        raise ValueError(
            "only operators and administrators can dump a cluster, because other users may not see all associations"
        )
    if kept.cluster is None:
        raise ValueError(f"unknown cluster '{cluster}'")
    path, text = given.get("file", f"./{cluster}.cfg"), "\n".join([*_HEAD, *_lines(cluster, kept, asked), ""])
    try:
        _write(Path(path), os.fsencode(text))
    except OSError as error:
        raise ValueError(f"cannot write {path}: {error.strerror}") from error
    if "file" not in given:
        print(f" Written to {path}", file=sys.stderr)


def _write(path: Path, data: bytes) -> None:
    """Where the disk is full, what was there stays: a piece of a dump could be loaded like a whole one."""
    is_new = not os.path.lexists(path)
    handle = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
    try:
        write_over(handle, data)
    except OSError:
        if is_new:
            path.unlink()
        raise
    finally:
        os.close(handle)


def _lines(cluster: str, kept: Kept, asked: Accounts) -> Iterator[str]:
    """Below each account its users and accounts, by name; then what lies below those."""
    below: dict[str | None, list[wire.DbAssocMembers]] = defaultdict(list)
    for _, place in sorted(kept.places.items(), key=lambda each: (not each[1].user, each[0])):
        below[place.acct if place.user else place.parent_acct].append(place)
    yield text_of_line("Cluster", cluster, kept.cluster, kept.places.get((ROOT, "", "")), asked)
    ahead = [ROOT]
    while ahead:
        if places := below.pop(parent := ahead.pop(), None):
            yield text_of_line("Parent", parent, None, None, asked)
        for place in places or ():
            if place.user:
                yield text_of_line("User", place.user, kept.users.get(lowered(place.user), wire.DbUser()), place, asked)
            else:
                account = kept.accounts.get(place.acct, wire.DbAccount())
                yield text_of_line("Account", place.acct or "", account, place, asked)
        ahead += [place.acct or "" for place in reversed(places or ()) if not place.user]

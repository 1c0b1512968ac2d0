"""`sacctmgr load FILE [cluster=NAME] [clean]`: a cluster's accounts are made to be as a file says.

What is missing is added and what differs is changed; what the file does not name stays, but with `clean` not the
cluster's associations, limits and keys. All of it is one change, of which nothing counts until it is committed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting.asking import Accounts
from flurm.client.accounting.table import named
from flurm.client.sacctmgr import values as v
from flurm.client.sacctmgr.flat_file import LIMITS, Entry, Line, lines_in, told_at
from flurm.client.sacctmgr.kept import Kept, Where, places_of, where
from flurm.client.sacctmgr.wishes import Wishes, changes, with_qos_of
from flurm.client.text_files import text_of
from flurm.core.outcome import AdminLevel
from flurm.core.records.case import lowered
from flurm.core.records.registry import ROOT
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno, errno_text

__all__ = ["load"]

_BUT_QOS = tuple(each for each in LIMITS if each.kind is not v.SOME_QOS)
_OF_QOS = tuple(each for each in v.OF_QOS if each.kind is v.TRES or "tres" not in each.field)


def load(words: list[str], asked: Accounts) -> str:
    """Ask for all changes, and tell them; empty where there are none. Raises ValueError."""
    given = _options(words)
    try:
        lines = lines_in(text_of(Path(given["file"]).read_bytes()))
        return "\n".join(_Loader(_cluster_of(lines, given), asked, is_clean="clean" in given).load(lines))
    except OSError as error:
        if error.filename is None:
            raise
        raise ValueError(f"cannot read {given['file']}: {error.strerror}") from error
    except (ValueError, TurnedDown) as error:
        raise ValueError(f"{given['file']}: {str(error).strip()}\nNothing was changed.") from error


def _options(words: list[str]) -> dict[str, str]:
    given: dict[str, str] = {}
    for word in words:
        key, sign, text = word.partition("=")
        if key.lower() == "clean":
            if sign:
                raise ValueError(
                    "`clean` takes no value and removes only the cluster's associations; use `delete` for "
                    "accounts, users and QOS"
                )
            key, text = "clean", "yes"
        else:
            key, text = (named(key, {"file": "file", "cluster": "cluster"}, "option"), text) if sign else ("file", key)
        if key in given or not text or (key == "cluster" and "," in text):
            raise ValueError(f"'{word}': expected one file name, and optionally cluster=NAME and clean")
        given[key] = text
    if "file" not in given:
        raise ValueError("specify the file to load")
    return given


def _cluster_of(lines: list[Line], given: dict[str, str]) -> str:
    tree = [each for each in lines if each.title != "QOS"]
    if not tree or tree[0].title != "Cluster":
        raise ValueError(f"{f'line {tree[0].number}: ' if tree else ''}expected a line \"Cluster - 'NAME'\" first")
    if second := next((each for each in tree[1:] if each.title == "Cluster"), None):
        raise ValueError(f"line {second.number}: a file can describe only one cluster")
    return lowered(given.get("cluster", tree[0].name))


class _Loader:
    """Used once; `said` has a line for each change."""

    def __init__(self, cluster: str, asked: Accounts, *, is_clean: bool) -> None:
        self.cluster, self.asked, self.is_clean = cluster, asked, is_clean
        self.kept = Kept(cluster, asked)
        self.said: list[str] = []
        self.new_qos: list[str] = []

    def load(self, lines: list[Line]) -> list[str]:
        """No association may lack its default QOS in between: so lists of QOS grow first, and shrink last."""
        wishes = Wishes(lines, self.kept, with_qos_of(lines, self.asked), is_clean=self.is_clean)
        if self.kept.cluster is None:  # first, as slurmdbd makes tables for it, which commits all that went before
            self._ask(Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters([wire.DbCluster(name=self.cluster)]), "Adding cluster")
            self.kept = Kept(self.cluster, self.asked)
        if wishes.qos:
            self._add_qos(wishes.qos)
            wishes = Wishes(lines, self.kept, self.asked, is_clean=self.is_clean)
        qos = {each.name: each for each in self.asked.items(Dbd.DBD_GET_QOS, wire.DbQosCond())}
        self._each(wishes.qos, lambda entry: self._change_qos(entry.record, qos[entry.line.name]))
        self._each(wishes.places.values(), self._widen)
        self._each(wishes.places.values(), lambda entry: self._place(entry, wishes))
        self._each(wishes.users.values(), lambda entry: self._user(entry.record))
        if self.is_clean:
            self._remove_all_but(wishes)
        now = places_of(self.cluster, self.asked)
        self._each(wishes.places.values(), lambda entry: self._narrow(entry.place, now))
        return [*dict.fromkeys(self.said)]

    def _each(self, entries: Iterable[Entry], work: Callable[[Entry], None]) -> None:
        for entry in entries:
            with told_at(entry.line.number):
                work(entry)

    def _ask(self, number: int, request: Any, told: str, what: str = "") -> None:
        try:
            answer = self.asked.ask(number, request)
        except TurnedDown as error:
            if error.number == Errno.SLURM_NO_CHANGE_IN_DATA:
                return
            if error.number == Errno.ESLURM_INVALID_QOS and self.new_qos and "default" not in str(error):
                names = ",".join(self.new_qos)
                raise ValueError(
                    f"{error}; with slurmdbd, run `sacctmgr add qos {names}` before loading the file"
                ) from error
            raise
        if isinstance(answer, wire.DbdLines) and answer.return_code:
            raise ValueError("\n  ".join([errno_text(answer.return_code), *_texts(answer.items)]))
        self.said.append(f" {told} {what or self.cluster}")

    def _add_qos(self, entries: list[Entry]) -> None:
        there = {each.name for each in self.asked.items(Dbd.DBD_GET_QOS, wire.DbQosCond())}
        for name, line in {each.line.name: each.line for each in entries if each.line.name not in there}.items():
            with told_at(line.number):
                self._ask(Dbd.DBD_ADD_QOS, wire.DbdQosList([wire.DbQos(name, name=name)]), "Adding QOS", name)
            self.new_qos.append(name)
        del self.asked.qos

    def _change_qos(self, wanted: wire.DbQos, there: wire.DbQos) -> None:
        if keys := _named(_OF_QOS, change := changes(_OF_QOS, wanted, there, self.asked)):
            request = wire.DbdModifyQos(wire.DbQosCond(name_list=[wanted.name]), change)
            self._ask(Dbd.DBD_MODIFY_QOS, request, "Changing QOS", f"{wanted.name}: {keys}")

    def _widen(self, entry: Entry) -> None:
        there = self.kept.places.get(where(entry.place))
        if there is not None and (more := _gained(entry.place, there)):
            self._modify(there, wire.DbAssocMembers(qos_list=more))

    def _narrow(self, wanted: wire.DbAssocMembers, now: dict[Where, wire.DbAssocMembers]) -> None:
        there, qos = now.get(where(wanted)), wanted.qos_list
        if there is None:
            raise ValueError(f"slurmdbd silently skipped {_told(wanted)}; check its DefaultQOS")
        has, ids = {*_texts(there.qos_list)}, {*_texts(qos)}
        is_signed, is_exact = all(each[0] in "+-" for each in ids), self.is_clean and where(wanted) != (ROOT, "", "")
        if ids == has or (qos is None and not is_exact) or (ids and is_signed and not is_exact and _holds(ids, has)):
            return
        if is_signed and (is_exact or not ids):  # these would be added to what is there
            self._modify(there, wire.DbAssocMembers(qos_list=[""]))
        if ids:
            self._modify(there, wire.DbAssocMembers(qos_list=qos))

    def _modify(self, there: wire.DbAssocMembers, change: wire.DbAssocMembers) -> None:
        keys = _named((*LIMITS, v.Value("Parent", "parent_acct")), change)
        cond = wire.DbAssocCond([there.acct], [self.cluster], id_list=[str(there.id)])
        cond.user_list = [there.user] if there.user else None
        if keys:
            self._ask(Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(cond, change), "Changing", f"{_told(there)}: {keys}")

    def _place(self, entry: Entry, wishes: Wishes) -> None:
        """The thing of a line, and its association."""
        line, record, wanted = entry
        self._thing(line, wishes.users[line.name].record if wanted.user else record)
        is_default = wanted.user and wishes.users[line.name].record.default_acct == wanted.acct
        if (there := self.kept.places.get(where(wanted))) is None:
            new = replace(wanted, cluster=self.cluster, is_def=int(bool(is_default)))
            self._ask(Dbd.DBD_ADD_ASSOCS, wire.DbdAssocs([new]), "Adding", _told(wanted))
            return
        if wanted.parent_acct and wanted.parent_acct != there.parent_acct:
            self._modify(there, wire.DbAssocMembers(parent_acct=wanted.parent_acct))
        self._modify(there, changes(_BUT_QOS, wanted, there, self.asked, is_clean=self.is_clean))

    def _thing(self, line: Line, wanted: Any) -> None:
        name, kept = line.name, self.kept
        if line.title == "User" and name not in kept.users:
            kept.users[name] = user = wire.DbUser(wanted.admin_level or AdminLevel.NONE, name=name)
            self.asked.ask(Dbd.DBD_ADD_USERS, wire.DbdUsers([user]))
        elif line.title == "Account" and name not in kept.accounts:
            organization = wanted.organization or (name if line.parent == ROOT else line.parent)
            account = replace(wanted, description=wanted.description or name, organization=organization)
            self.asked.ask(Dbd.DBD_ADD_ACCOUNTS, wire.DbdAccounts([account]))
        elif line.title == "Account":
            if keys := _named(v.OF_ACCOUNTS, change := changes(v.OF_ACCOUNTS, wanted, kept.accounts[name], self.asked)):
                request = wire.DbdModifyAccounts(wire.DbAccountCond(wire.DbAssocCond([name])), change)
                self._ask(Dbd.DBD_MODIFY_ACCOUNTS, request, "Changing account", f"{name}: {keys}")
        elif line.title == "Cluster" and wanted.classification not in (0, kept.cluster and kept.cluster.classification):
            classed = wire.DbCluster(classification=wanted.classification)
            modify = wire.DbdModifyClusters(wire.DbClusterCond(0, [self.cluster]), classed)
            self._ask(Dbd.DBD_MODIFY_CLUSTERS, modify, "Changing cluster", f"{self.cluster}: Classification")

    def _user(self, wanted: wire.DbUser) -> None:
        """His level, his default account, whom he coordinates, and his keys."""
        name = wanted.name or ""
        there, he = self.kept.users[name], wire.DbUserCond(0, wire.DbAssocCond(user_list=[name]))
        if wanted.admin_level not in (0, there.admin_level):
            request = wire.DbdModifyUsers(he, wire.DbUser(wanted.admin_level))
            self._ask(Dbd.DBD_MODIFY_USERS, request, "Changing user", f"{name}: AdminLevel")
        if wanted.default_acct != there.default_acct and there.default_acct:
            cond = wire.DbAssocCond([wanted.default_acct], [self.cluster], user_list=[name])
            default = wire.DbdModifyAssocs(cond, wire.DbAssocMembers(is_def=1))
            self._ask(Dbd.DBD_MODIFY_ASSOCS, default, "Changing user", f"{name}: DefaultAccount")
        has = {each.name for each in there.coord_accts or () if each.direct}
        if accounts := [each.name for each in wanted.coord_accts or () if each.name not in has]:
            told = f"{name} of {','.join(_texts(accounts))}"
            self._ask(Dbd.DBD_ADD_ACCOUNT_COORDS, wire.DbdAccountCoords(accounts, he), "Adding coordinator", told)
        has = {each.name for each in there.wckey_list or ()}
        for key in _keys_of(wanted):
            if key not in has or key == wanted.default_wckey != there.default_wckey:
                record = wire.DbWckey(None, self.cluster, is_def=int(key == wanted.default_wckey), name=key, user=name)
                told = "Setting default wckey" if key in has else "Adding wckey"
                self._ask(Dbd.DBD_ADD_WCKEYS, wire.DbdWckeys([record]), told, f"{key} of {name}")

    def _remove_all_but(self, wishes: Wishes) -> None:
        """Root stays in his account, whatever the file says."""
        gone = [p for at, p in self.kept.places.items() if at not in wishes.places and at != (ROOT, ROOT, "")]
        if gone:
            cond = wire.DbAssocCond(None, [self.cluster], id_list=[str(each.id) for each in gone])
            self._ask(Dbd.DBD_REMOVE_ASSOCS, cond, "Deleting", "\n Deleting ".join(map(_told, gone)))
        for name, user in self.kept.users.items():
            stay = _keys_of(wishes.users[name].record) if name in wishes.users else []
            if keys := [each.name for each in user.wckey_list or () if each.name not in stay]:
                which = wire.DbWckeyCond([self.cluster], name_list=keys, user_list=[name])
                self._ask(Dbd.DBD_REMOVE_WCKEYS, which, "Deleting wckey", f"{','.join(_texts(keys))} of {name}")


def _keys_of(user: wire.DbUser) -> list[str]:
    """The default one first."""
    return [*dict.fromkeys(filter(None, [user.default_wckey, *(each.name for each in user.wckey_list or ())]))]


def _gained(wanted: wire.DbAssocMembers, there: wire.DbAssocMembers) -> list[str | None]:
    """The QOS that an association is to have and does not name yet, as a request adds them."""
    has = {each.lstrip("+") for each in _texts(there.qos_list)}
    ids = (each.lstrip("+") for each in _texts(wanted.qos_list))
    return [f"+{each}" for each in ids if each.isdecimal() and each not in has]


def _holds(signed: set[str], has: set[str]) -> bool:
    """Whether `+1` and `-2` leave a list of QOS as it is, be that one of such changes or of plain ids."""
    is_plain = any(each.isdecimal() for each in has)
    return all((each[1:] in has) == (each[0] == "+") if is_plain else each in has for each in signed)


def _named(values: Iterable[v.Value], change: Any) -> str:
    """The keys of those that a change has."""
    blank = type(change)()
    return ", ".join(each.word for each in values if getattr(change, each.field) != getattr(blank, each.field))


def _told(place: wire.DbAssocMembers) -> str:
    if not place.user:
        return f"account {place.acct}"
    return f"user {place.user} in {place.acct}" + (f" for {place.partition}" if place.partition else "")


def _texts(items: Iterable[str | None] | None) -> list[str]:
    return [each for each in items or () if each]

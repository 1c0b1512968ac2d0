"""The description of an administration form, and the values that a user entered in it."""

from collections.abc import Callable
from typing import NamedTuple

from flurm.client.accounting.connection import split_commas
from flurm.core.policy.quotas import RESOURCES, resource_name
from flurm.web.auth import HttpUser

Values = dict[str, str]


class Field(NamedTuple):
    """A text field, named after its scontrol or sacctmgr keyword."""

    name: str
    example: str = ""
    is_required: bool = False
    is_advanced: bool = False
    """Whether the field is under "More settings" while it is empty."""


class Submission(NamedTuple):
    """A submitted form. Only edited fields are sent on, so it does not undo changes made while it was open."""

    target: Values
    changes: Values
    """The edited fields. An empty string means that the user cleared the field."""
    before: Values
    """The values that the form first showed."""


class AdminForm(NamedTuple):
    """An administration form. `apply` and `load` block, and run on a worker thread."""

    title: str
    apply: Callable[[HttpUser, Submission], None]
    back: str
    """The page to return to, with `{name}` for a target value."""
    target: tuple[str, ...] = ()
    """The query parameters that identify the object to change."""
    fields: tuple[Field, ...] = ()
    load: Callable[[HttpUser, Values], Values] | None = None
    """Returns the target's current values. Without it, the form takes its initial values from the query."""
    hint: str = ""
    is_destructive: bool = False


def to_tres_list(text: str) -> str:
    """Replace the resource names of `flurm quota` in a list such as `gpus=2,mem=8G` by those of the TRES."""
    items = (item.partition("=") for item in split_commas(text))
    return ",".join(RESOURCES.get(resource_name(name), name) + sign + amount for name, sign, amount in items)

"""The former names of modules, classes, functions and attributes, for programs written against earlier releases.

The tables are in `names` (symbols and keyword arguments) and `modules` (module paths). A module that is listed in
`names` ends with `install_aliases(__name__)`. `importer` serves old module paths once the normal import has failed.

Aliases are created at run time, so type checkers do not see them and FLURM's own code cannot use them. Apart from the
constructors in `records`, they add no work to uses of the current names. Every layer may import this package, and it
imports only `flurm.nesting`.
"""

import sys

from flurm.aliases import names

TYPE_CHECKING = False  # Importing `typing` would slow down the start of commands and step daemons.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

__all__ = ["install_aliases", "refresh_aliases", "translate_fields"]

_modules_with_aliases: set[str] = set()


class MemberAlias:
    """A descriptor that forwards the old name of a field, property or method to its current name."""

    def __init__(self, name: str, keywords: "Mapping[str, str] | None") -> None:
        """Forward to the attribute now called `name`; `keywords` maps old keyword argument names to new."""
        self.name, self._keywords = name, keywords

    def __get__(self, instance: object, owner: type | None = None) -> object:
        """Return the attribute under its current name, accepting old keyword names if it is a method."""
        value = getattr(owner if instance is None else instance, self.name)
        return _accept_old_keywords(value, self._keywords) if self._keywords else value

    def __set__(self, instance: object, value: object) -> None:
        """Assign to the renamed attribute under its current name."""
        setattr(instance, self.name, value)

    def __delete__(self, instance: object) -> None:
        """Delete the renamed attribute under its current name."""
        delattr(instance, self.name)


def install_aliases(module_name: str) -> None:
    """Add the old names in `names.RENAMED` to a fully executed module and to its classes.

    An alias whose target is missing is left out, so that it cannot make a reload or rollback fail.
    """
    key = module_name if module_name.startswith("flurm.") else f"flurm.{module_name}"
    if key not in names.RENAMED and key not in names.RELOCATED:  # The module runs as a script.
        return
    _modules_with_aliases.add(module_name)
    namespace = vars(sys.modules[module_name])
    renamed_keywords = names.KEYWORDS.get(key, {})
    for old, new in names.RENAMED.get(key, {}).items():
        class_name, _, member = old.rpartition(".")
        keywords = renamed_keywords.get(old)
        if class_name in namespace:
            setattr(namespace[class_name], member, MemberAlias(new, keywords))
        elif not class_name and new in namespace:
            namespace[old] = _accept_old_keywords(namespace[new], keywords) if keywords else namespace[new]
            if new in (exported := namespace.get("__all__", ())) and old not in exported:
                namespace["__all__"] = [*exported, old]
    if key in names.RELOCATED:
        namespace["__getattr__"] = lambda name: _import_relocated(key, name)


def refresh_aliases() -> None:
    """Install all aliases again, because a hot code load rebinds constants and resets the attributes of classes."""
    for module_name in _modules_with_aliases & sys.modules.keys():
        install_aliases(module_name)


def translate_fields(cls: type, values: "Mapping[str, object]") -> dict[str, object]:
    """Return `values` with each old field name of `cls` replaced by the current one."""
    aliases = {
        old: alias.name for base in cls.__mro__ for old, alias in vars(base).items() if isinstance(alias, MemberAlias)
    }
    return {aliases.get(name, name): value for name, value in values.items()}


def _accept_old_keywords(function: "Callable[..., Any]", keywords: "Mapping[str, str]") -> "Callable[..., Any]":
    """Wrap a function so that it also accepts the old names of its keyword arguments."""

    def call(*args: object, **kwargs: object) -> object:
        """Call the wrapped function with old keyword argument names translated to the current ones."""
        return function(*args, **{keywords.get(name, name): value for name, value in kwargs.items()})

    vars(call).update(__wrapped__=function, old_keywords=keywords)
    call.__name__, call.__doc__ = function.__name__, function.__doc__
    return call


def _import_relocated(module_name: str, name: str) -> object:
    """Return the object that a module used to define under `name`. Raises AttributeError."""
    if (target := names.RELOCATED[module_name].get(name)) is None:
        raise AttributeError(f"module {module_name!r} has no attribute {name!r}")
    from pkgutil import resolve_name

    return resolve_name(target)

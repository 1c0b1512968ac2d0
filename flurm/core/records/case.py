"""How names of clusters, federations, accounts, users, QOS, keys and remote licences are kept and compared."""

from string import ascii_lowercase, ascii_uppercase

_A_TO_Z = str.maketrans(ascii_uppercase, ascii_lowercase)


def lowered(name: str) -> str:
    """Only A to Z, as by Slurm's programs, which compare names themselves: `ØKONOMI` is `Økonomi`."""
    return name.lower() if name.isascii() else name.translate(_A_TO_Z)

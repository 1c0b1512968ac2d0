"""Case normalization of cluster, federation, account, user, QOS, wckey and remote license names."""

from string import ascii_lowercase, ascii_uppercase

_A_TO_Z = str.maketrans(ascii_uppercase, ascii_lowercase)


def ascii_lower(name: str) -> str:
    """Lowercase only the letters A to Z, so `ØKONOMI` becomes `Økonomi`.

    This must match Slurm's programs, which also compare names themselves.
    """
    return name.lower() if name.isascii() else name.translate(_A_TO_Z)

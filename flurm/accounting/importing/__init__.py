"""Taking over the database of a slurmdbd: `flurm import --accounting`."""

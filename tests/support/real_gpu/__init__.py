"""The machine, the clusters and the programs of `make gpu`."""

"""The commands that start a cluster, add hosts to it and check them."""

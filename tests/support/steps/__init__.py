"""Support for end-to-end tests of job steps. Start with `two_node_cluster`."""

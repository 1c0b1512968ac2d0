"""End-to-end tests of job steps. Most use the two-node cluster in `tests.support.steps.two_node_cluster`."""

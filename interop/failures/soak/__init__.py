"""A long run of a cluster under mixed load, which looks for losses and for leaks."""

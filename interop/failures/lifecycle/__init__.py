"""Takes one real cluster through the procedures of docs/CLUSTER.md, under load."""

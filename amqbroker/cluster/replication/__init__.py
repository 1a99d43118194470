"""Queue replication: replica placement, and keeping mirrors in sync with their leaders."""

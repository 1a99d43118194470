"""Takes one real cluster through the procedures of docs/MAINTENANCE.md, under load."""

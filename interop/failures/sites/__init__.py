"""Fault injection in two real clusters that are joined by shovels and federation."""
